//! Keeps the HTTP server reachable while thousands of connections are open and say nothing.
//!
//! At its limit the server accepts no more connections, so a probe would wait until an idle one times out. Once most places
//! are taken, a new connection therefore has a second to send its request, and is closed after its answer.
//!
//! Invariant: no connection is closed while it waits for an answer.

use std::any::Any;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use actix_web::dev::{Extensions, ServiceRequest};

/// For the first request of a connection, while there are few places left.
const PATIENCE: Duration = Duration::from_secs(1);

/// The open connections of a server.
#[derive(Clone)]
pub struct OpenConnections {
    count: Arc<AtomicUsize>,
    /// From so many on, places are scarce.
    many: usize,
}

/// Lives as long as its connection.
struct Place(Arc<AtomicUsize>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connection took one of the last places. Has it sent a request?
struct Hurried(Arc<AtomicBool>);

impl OpenConnections {
    /// `most`: the server accepts no more than this.
    pub fn new(most: usize) -> Self {
        Self { count: Arc::default(), many: most / 4 * 3 }
    }

    /// To be called for each new connection, by the thread that serves it.
    pub fn opened(&self, connection: &dyn Any, data: &mut Extensions) {
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        data.insert(Place(self.count.clone()));
        let Some(stream) = connection.downcast_ref::<actix_web::rt::net::TcpStream>() else { return };
        if before < self.many {
            return;
        }
        // Without a free descriptor the connection only has the usual time.
        let Ok(socket) = stream.as_fd().try_clone_to_owned() else { return };
        let has_asked = Arc::new(AtomicBool::new(false));
        data.insert(Hurried(has_asked.clone()));
        actix_web::rt::spawn(async move {
            tokio::time::sleep(PATIENCE).await;
            if !has_asked.load(Ordering::Relaxed) {
                // Fails only if the client has closed it.
                let _ = TcpStream::from(socket).shutdown(Shutdown::Both);
            }
        });
    }

    /// To be called for each request. Returns whether to close its connection after the answer.
    pub fn asked(request: &ServiceRequest) -> bool {
        let hurried = request.conn_data::<Hurried>();
        hurried.inspect(|hurried| hurried.0.store(true, Ordering::Relaxed)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use actix_web::{App, HttpServer, web};

    use super::*;

    #[actix_web::test]
    async fn a_probe_is_answered_while_idle_connections_take_all_places() {
        let open = OpenConnections::new(8);
        let (connections, app) = (open.clone(), || {
            let service = App::new().wrap_fn(|request, routes| {
                OpenConnections::asked(&request);
                actix_web::dev::Service::call(routes, request)
            });
            service.route("/livez", web::get().to(async || "ok"))
        });
        let server =
            HttpServer::new(app).workers(1).max_connections(8).client_request_timeout(Duration::from_secs(600));
        let server = server.on_connect(move |connection, data| connections.opened(connection, data));
        let server = server.disable_signals().bind("127.0.0.1:0").expect("a free port");
        let address = server.addrs()[0];
        let server = server.run();
        let handle = server.handle();
        actix_web::rt::spawn(server);
        let answer = tokio::task::spawn_blocking(move || {
            let _idle: Vec<_> = (0..20).map(|_| TcpStream::connect(address).expect("the backlog has room")).collect();
            let mut probe = TcpStream::connect(address).expect("the backlog has room");
            probe.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
            probe.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").expect("sent");
            let mut answer = String::new();
            probe.read_to_string(&mut answer).map(|_| answer)
        });
        let answer = answer.await.expect("no panic").expect("an answer, long before idle connections time out");
        assert!(answer.ends_with("ok"), "{answer}");
        handle.stop(false).await;
    }
}
