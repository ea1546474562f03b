//! The routes for clients and operators. Each needs the [`Service`] as its application data.

use actix_web::error::{ErrorBadRequest, ErrorServiceUnavailable};
use actix_web::{Error, HttpResponse, Result, delete, get, post, put, web};
use annulus::rows::RowsError;
use futures_util::TryStreamExt as _;

use crate::line::Line;
use crate::replication::Service;

/// The most bytes in a tenant's name.
const MAX_TENANT: usize = 64;

/// The most lines in a request.
const MAX_LINES: usize = 500;

/// The most bytes in a line's stream and text.
const MAX_LINE: usize = 1024;

/// Adds the routes of a distributor.
pub fn distributor(routes: &mut web::ServiceConfig) {
    routes.service(push).service(resize_shard);
}

/// Adds the route of a querier.
pub fn querier(routes: &mut web::ServiceConfig) {
    routes.service(query);
}

/// Adds the routes of an ingester.
pub fn ingester(routes: &mut web::ServiceConfig) {
    routes.service(prepare_removal).service(cancel_removal);
}

#[post("/logs/{tenant}")]
async fn push(
    service: web::Data<Service>,
    tenant: web::Path<String>,
    lines: web::Json<Vec<Line>>,
) -> Result<HttpResponse> {
    let is_long = |line: &Line| line.stream.len() + line.text.len() > MAX_LINE;
    if tenant.len() > MAX_TENANT || lines.len() > MAX_LINES || lines.iter().any(is_long) {
        let limits =
            format!("{MAX_TENANT} bytes for the tenant, {MAX_LINES} lines, and {MAX_LINE} bytes for each line");
        return Err(ErrorBadRequest(format!("the request exceeds a limit: {limits}\n")));
    }
    service.lines.tenant(tenant.as_str()).put(&lines).await.map_err(http_error)?;
    Ok(HttpResponse::NoContent().finish())
}

#[get("/logs/{tenant}")]
async fn query(service: web::Data<Service>, tenant: web::Path<String>) -> Result<web::Json<Vec<Line>>> {
    let mut lines: Vec<Line> = service.lines.tenant(tenant.as_str()).scan().try_collect().await.map_err(http_error)?;
    lines.sort();
    Ok(web::Json(lines))
}

/// Spreads a tenant's lines over `size` ingesters, or over all if that is 0. Responds when the lines have moved.
#[put("/shards/{tenant}")]
async fn resize_shard(
    service: web::Data<Service>,
    tenant: web::Path<String>,
    size: web::Json<usize>,
) -> Result<HttpResponse> {
    let tenant = tenant.into_inner();
    let resized = service.lines.resize_shards(|sizes| _ = sizes.tenants.insert(tenant.clone(), size.0));
    resized.await.map_err(http_error)?;
    Ok(HttpResponse::NoContent().finish())
}

/// Makes the next shutdown move the lines to other ingesters, and leave the ring. That is the default.
#[put("/removal")]
async fn prepare_removal(service: web::Data<Service>) -> HttpResponse {
    service.ring.set_unregister_on_shutdown(true);
    HttpResponse::NoContent().finish()
}

/// Makes the next shutdown a restart, which moves no lines. The disk must then be kept.
#[delete("/removal")]
async fn cancel_removal(service: web::Data<Service>) -> HttpResponse {
    service.ring.set_unregister_on_shutdown(false);
    HttpResponse::NoContent().finish()
}

fn http_error(error: RowsError) -> Error {
    if error.is_invalid_request() { ErrorBadRequest(error) } else { ErrorServiceUnavailable(error) }
}
