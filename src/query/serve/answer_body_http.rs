//! Sends large answers in pieces, and limits the memory of those that wait for their clients.
//!
//! Invariant: answers that clients have not read yet never take more memory than their pool, but for small ones, which the
//! system's own buffers take at once.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use bytes::Bytes;
use holdfast_runtime::problem::Problem;

use super::client_bytes_service::{ClientBytes, ClientReservation};
use crate::admission::ClientId;

/// Up to this size an answer is sent at once, and not counted.
const SMALL_BYTES: usize = 32 << 10;
/// The server copies what it is about to send, so it gets little at a time.
const PIECE_BYTES: usize = 64 << 10;

struct LargeAnswer {
    rest: Bytes,
    _memory: ClientReservation,
}

impl MessageBody for LargeAnswer {
    type Error = Infallible;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.rest.len() as u64)
    }

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Infallible>>> {
        let piece = self.rest.len().min(PIECE_BYTES);
        Poll::Ready((piece > 0).then(|| Ok(self.rest.split_to(piece))))
    }
}

/// The body of an answer; or a refusal, if clients leave too many answers unread.
pub fn body(answer: Vec<u8>, unread: &ClientBytes, client: ClientId) -> Result<BoxBody, Problem> {
    if answer.len() <= SMALL_BYTES {
        return Ok(BoxBody::new(answer));
    }
    let memory = unread.try_reserve(client, answer.len()).ok_or_else(|| {
        let detail = format!(
            "{} bytes of answers wait for clients to read them, and this one has {} more: try again, or narrow the query",
            unread.reserved_bytes(),
            answer.len()
        );
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "answers-unread", "Too many unread answers", detail)
    })?;
    Ok(BoxBody::new(LargeAnswer { rest: answer.into(), _memory: memory }))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};
    use std::time::{Duration, Instant};

    use actix_web::{App, HttpResponse, HttpServer, web};

    use super::*;

    const ANSWER_BYTES: usize = 16 << 20;

    async fn answer(unread: web::Data<ClientBytes>) -> Result<HttpResponse, Problem> {
        Ok(HttpResponse::with_body(StatusCode::OK, body(vec![b'x'; ANSWER_BYTES], &unread, ClientId(1))?))
    }

    async fn small(unread: web::Data<ClientBytes>) -> Result<HttpResponse, Problem> {
        Ok(HttpResponse::with_body(StatusCode::OK, body(vec![b'x'; SMALL_BYTES], &unread, ClientId(1))?))
    }

    /// Sends a request, and reads only the start of the answer.
    fn ask(address: SocketAddr, path: &str) -> (TcpStream, String) {
        let mut stream = TcpStream::connect(address).expect("the server listens");
        write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").expect("it reads");
        let mut start = [0; 12];
        stream.read_exact(&mut start).expect("it answers");
        (stream, String::from_utf8_lossy(&start).into_owned())
    }

    #[actix_web::test]
    async fn i6_clients_that_do_not_read_hold_no_more_than_the_budget() {
        let budget = web::Data::new(ClientBytes::new(3 * ANSWER_BYTES));
        let shared = budget.clone();
        let app = move || {
            App::new().app_data(shared.clone()).route("/", web::get().to(answer)).route("/small", web::get().to(small))
        };
        let server = HttpServer::new(app).workers(1).disable_signals().bind("127.0.0.1:0").expect("a free port");
        let address = server.addrs()[0];
        let running = server.run();
        let handle = running.handle();
        actix_web::rt::spawn(running);
        let asked = web::block(move || {
            let mut streams: Vec<_> = (0..20).map(|_| ask(address, "/")).collect();
            let answered = streams.iter().filter(|(_, start)| start.ends_with("200")).count();
            assert_eq!((answered, ask(address, "/small").1.as_str()), (3, "HTTP/1.1 200"));
            assert!(streams[10].1.ends_with("503"));
            // One that reads gets everything.
            let (mut reader, _) = streams.remove(0);
            let mut rest = vec![0; ANSWER_BYTES];
            reader.read_exact(&mut rest).expect("the whole answer");
            streams
        });
        let streams = asked.await.expect("the clients run");
        let freed = async |bytes: usize| {
            let start = Instant::now();
            while budget.reserved_bytes() > bytes {
                assert!(start.elapsed() < Duration::from_secs(30), "{} bytes are held", budget.reserved_bytes());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        freed(2 * ANSWER_BYTES).await;
        drop(streams);
        freed(0).await;
        handle.stop(false).await;
    }
}
