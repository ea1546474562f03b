//! The routes for clients and operators. Each needs [`Ingesters`] as its application data.

use actix_web::error::{ErrorBadRequest, ErrorServiceUnavailable};
use actix_web::{HttpResponse, Result, delete, get, post, put, web};

use crate::ingester::actor::{MAX_LINE, PAGE};
use crate::ingester::log::Line;
use crate::ingester::replication::Ingesters;

/// The most bytes in a tenant's name.
const MAX_TENANT: usize = 64;

/// Adds the route of a distributor.
pub fn distributor(routes: &mut web::ServiceConfig) {
    routes.service(push);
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
    ingesters: web::Data<Ingesters>,
    tenant: web::Path<String>,
    lines: web::Json<Vec<Line>>,
) -> Result<HttpResponse> {
    let is_long = |line: &Line| line.stream.len() + line.text.len() > MAX_LINE;
    if tenant.len() > MAX_TENANT || lines.len() > PAGE || lines.iter().any(is_long) {
        let limits = format!("{MAX_TENANT} bytes for the tenant, {PAGE} lines, and {MAX_LINE} bytes for each line");
        return Err(ErrorBadRequest(format!("the request exceeds a limit: {limits}\n")));
    }
    ingesters.push(&tenant, &lines).await.map_err(ErrorServiceUnavailable)?;
    Ok(HttpResponse::NoContent().finish())
}

#[get("/logs/{tenant}")]
async fn query(ingesters: web::Data<Ingesters>, tenant: web::Path<String>) -> Result<web::Json<Vec<Line>>> {
    ingesters.query(&tenant).await.map(web::Json).map_err(ErrorServiceUnavailable)
}

/// Makes the next shutdown hand over the lines and leave the ring.
#[put("/removal")]
async fn prepare_removal(ingesters: web::Data<Ingesters>) -> HttpResponse {
    ingesters.ring.set_unregister_on_shutdown(true);
    HttpResponse::NoContent().finish()
}

#[delete("/removal")]
async fn cancel_removal(ingesters: web::Data<Ingesters>) -> HttpResponse {
    ingesters.ring.set_unregister_on_shutdown(false);
    HttpResponse::NoContent().finish()
}
