//! The port of a query node for MySQL's clients: its socket, its threads, and the node's tokens as passwords.
//!
//! Invariant: a password allows what the same token allows at `/api/v1/query`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use actix_service::fn_service;
use actix_web::dev::{Server, ServerHandle};
use holdfast_admin::access::scopes::TokenScope;
use holdfast_config::Config;
use holdfast_model::schema::is_plain_name;
use holdfast_query::mysql::login::{PasswordProof, Passwords};
use holdfast_query::mysql::server_service::{MysqlFrontend, MysqlServerDeps};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::audit_service::RefusedAccess;
use holdfast_runtime::watchdog_service;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::credentials::NodeCredentials;
use super::queries::QueryRole;
use super::{NodeError, RunningNode};

const STOP_POLL: Duration = Duration::from_millis(10);

impl Passwords for NodeCredentials {
    fn digests(&self) -> Vec<[u8; 32]> {
        self.authorizer.policy().access.known().keys().copied().collect()
    }

    fn takes_signed_tokens(&self) -> bool {
        self.authorizer.policy().access.takes_signed_tokens()
    }

    fn caller(&self, proof: &PasswordProof) -> Result<Arc<Caller>, String> {
        let access = &self.authorizer.policy().access;
        let grant = match proof {
            _ if access.is_open() => return Ok(Caller::local()),
            PasswordProof::Digest(digest) => access.known().get(digest).cloned(),
            PasswordProof::Token(token) if token.contains('.') && access.takes_signed_tokens() => {
                Some(self.authorizer.authenticate(access, token).map_err(|denial| denial.problem().detail)?)
            }
            _ => None,
        };
        match grant.ok_or("access denied: the password must be a token of this cluster")? {
            grant if grant.has_one_of(TokenScope::needed("POST", "/api/v1/query")) => Ok(grant.caller),
            grant => Err(format!("the token '{}' lacks the scope 'query'", grant.caller.name)),
        }
    }

    fn note_refusal(&self, address: IpAddr, reason: &str) {
        let address = Some(address.to_canonical());
        self.authorizer.refusals.write(RefusedAccess { who: None, address, action: "MySQL login", reason });
    }
}

pub struct MysqlPort {
    address: SocketAddr,
    database: String,
    frontend: Arc<MysqlFrontend>,
    server: ServerHandle,
    shutdown_timeout: Duration,
}

impl MysqlPort {
    /// `None`: the node answers no queries, or the port is turned off.
    pub async fn open(
        config: &Config,
        role: Option<&QueryRole>,
        credentials: &Arc<NodeCredentials>,
    ) -> Result<Option<Self>, NodeError> {
        let Some(role) = role.filter(|_| config.mysql.enabled) else { return Ok(None) };
        let tls = credentials.certificate.clone().map(|certificate| {
            let mut tls = certificate.server_config();
            tls.alpn_protocols.clear();
            Arc::new(tls).into()
        });
        let frontend = Arc::new(MysqlFrontend::new(MysqlServerDeps {
            service: role.service.clone(),
            precomputation: role.precomputation.clone(),
            passwords: credentials.clone(),
            tls,
            limits: config.mysql.limits.clone(),
            first_id: getrandom::u32().map_err(NodeError::Random)?,
        }));
        let failed = |source| NodeError::Listen { address: config.mysql.listen, source, option: "--mysql" };
        let (address, server) = serve(config, frontend.clone()).await.map_err(failed)?;
        info!(%address, "listening for MySQL clients");
        let (database, shutdown_timeout) = (config.cluster.name.clone(), config.http.shutdown_timeout.duration());
        Ok(Some(Self { address, database, frontend, server, shutdown_timeout }))
    }

    /// Running queries may finish. Idle connections would never end by themselves.
    pub async fn stop(&self) {
        let finished = async {
            while self.frontend.is_answering() {
                sleep(STOP_POLL).await;
            }
        };
        let _ = timeout(self.shutdown_timeout, finished).await;
        self.server.stop(false).await;
    }
}

async fn serve(config: &Config, frontend: Arc<MysqlFrontend>) -> io::Result<(SocketAddr, ServerHandle)> {
    let listener = match TcpListener::bind(config.mysql.listen).await {
        Err(_) if config.mysql.may_move() => TcpListener::bind((config.mysql.listen.ip(), 0)).await?,
        bound => bound?,
    };
    let address = listener.local_addr()?;
    let worker = move || {
        actix_web::rt::spawn(watchdog_service::watch_thread("a MySQL worker".to_owned()));
        let frontend = frontend.clone();
        fn_service(move |stream: TcpStream| {
            let frontend = frontend.clone();
            async move {
                frontend.serve(stream).await;
                Ok::<(), ()>(())
            }
        })
    };
    let workers = if config.http.workers == 0 { super::cores() } else { config.http.workers };
    let server =
        Server::build().workers(workers).disable_signals().listen("mysql", listener.into_std()?, worker)?.run();
    let handle = server.handle();
    actix_web::rt::spawn(server);
    Ok((address, handle))
}

impl RunningNode {
    /// The command that connects MySQL's own client, for a shell.
    pub fn mysql_command(&self) -> Option<String> {
        let MysqlPort { address, database, .. } = self.mysql.as_ref()?;
        let host = if address.ip().is_unspecified() { "127.0.0.1".into() } else { address.ip().to_string() };
        let password = if self.credentials.authorizer.policy().access.is_open() { "" } else { " -p" };
        // It may be left out, and a shell would need quotes around other names.
        let is_plain = is_plain_name(database);
        let database = if is_plain { format!(" {database}") } else { String::new() };
        Some(format!("mysql -h {host} -P {}{password}{database}", address.port()))
    }
}
