//! Serves the status page for a cluster state that the test provides and changes.
//!
//! Invariant: the server listens on loopback only, and ends with its handle.

use std::net::TcpListener;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{SystemTime, UNIX_EPOCH};

use actix_web::dev::ServerHandle;
use actix_web::web::Data;
use actix_web::{App, HttpServer, web};
use futures::future::{BoxFuture, FutureExt};
use holdfast::admin::ports::{MasterControl, ViewSource};
use holdfast::admin::readiness::Readiness;
use holdfast::admin::status::hub_service::Hub;
use holdfast::admin::status::status_http::{self, AdminState};
use holdfast::admin::status::view::ClusterView;
use holdfast::net::control::{ClusterState, MasterReply, MasterRequest};
use holdfast::runtime::metrics::Metrics;

use crate::fixture::about;

/// The cluster's state at a time in Unix milliseconds.
pub type Scene = Arc<dyn Fn(i64) -> ClusterState + Send + Sync>;

pub struct Server {
    pub url: String,
    pub readiness: Readiness,
    scene: Arc<Mutex<Scene>>,
    handle: ServerHandle,
}

struct AcceptAll;

impl MasterControl for AcceptAll {
    fn ask(&self, _: MasterRequest) -> BoxFuture<'static, MasterReply> {
        std::future::ready(MasterReply::Done).boxed()
    }
}

pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64
}

impl Server {
    pub fn start(partitions: u16, scene: Scene) -> Self {
        let scene = Arc::new(Mutex::new(scene));
        let current = scene.clone();
        let view: ViewSource = Arc::new(move || {
            let now_ms = now_ms();
            let scene = current.lock().expect("a scene").clone();
            std::future::ready(ClusterView::of(&scene(now_ms), about(partitions, now_ms))).boxed()
        });
        let readiness = Readiness::default();
        readiness.set_running();
        let hub = Hub::new(view.clone(), readiness.clone(), 4);
        let (metrics, masters) = (Metrics::default(), Arc::new(AcceptAll));
        let state = Data::new(AdminState {
            trouble: Arc::new(|| None),
            readiness: readiness.clone(),
            metrics,
            view,
            hub,
            masters,
        });
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("bound"));
        let (handles, started) = mpsc::channel();
        std::thread::spawn(move || {
            actix_web::rt::System::new().block_on(async move {
                // No metrics are defined here; the story of the demo asks the real thing.
                let catalog = || async { r#"{"tables":[],"metrics":[],"metric_tables":[]}"# };
                let app = move || {
                    let app = App::new().app_data(state.clone()).configure(status_http::routes);
                    let queries = || async { r#"{"since":"","queries":[],"ahead":[]}"# };
                    let app = app.route("/api/v1/queries", web::get().to(queries));
                    let app = app.route("/api/v1/alerts", web::get().to(|| async { r#"{"alerts":[]}"# }));
                    app.route("/api/v1/metrics-catalog", web::get().to(catalog))
                };
                let server = HttpServer::new(app).workers(1).shutdown_timeout(60).disable_signals();
                let server = server.listen(listener).expect("listening").run();
                handles.send(server.handle()).expect("the test waits for it");
                server.await
            })
        });
        Self { url, readiness, scene, handle: started.recv().expect("the server starts") }
    }

    pub fn play(&self, scene: Scene) {
        *self.scene.lock().expect("a scene") = scene;
    }

    /// Stops as a node does, and waits for running requests.
    pub fn stop(self) {
        self.readiness.set_stopping();
        futures::executor::block_on(self.handle.stop(true));
    }
}
