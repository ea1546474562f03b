//! A mock HTTP server.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread::JoinHandle;

/// Answers one request. Headers may follow the status in `status`. The thread returns the lines of the request's head.
pub fn respond_once(listener: TcpListener, status: &str, body: &str) -> JoinHandle<Vec<String>> {
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let head = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        // The client closes the connection early if the body is too large.
        let _ = stream.write_all(response.as_bytes());
        head
    })
}
