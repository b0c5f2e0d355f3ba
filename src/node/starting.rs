//! Starts a node: opens its tiers, serves other nodes, joins the masters, and then serves clients.
//!
//! Invariant: every handler is in place before the node accepts connections, and it accepts them before the masters hear of it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use actix_web::web::Data;
use holdfast_admin::control::definitions_http::DefinitionsState;
use holdfast_admin::readiness::Readiness;
use holdfast_admin::status::hub_service::Hub;
use holdfast_admin::status::status_http::AdminState;
use holdfast_config::{Config, Loaded};
use holdfast_gate::serve::{gates_service, ingest_service};
use holdfast_master::master_service::{MasterParts, RunningMaster};
use holdfast_master::rejoin::Rejoin;
use holdfast_member::member_service::{Mailbox, Member, MemberParts, Reporter, Settings as MemberSettings};
use holdfast_model::catalog::Catalog;
use holdfast_model::task::{BootId, Role};
use holdfast_model::units::Millis;
use holdfast_net::link::Handler;
use holdfast_net::peers::{DirectoryWatch, Peers, TaskRouter};
use holdfast_net::service::{self, Services};
use holdfast_net::tcp::TcpNet;
use holdfast_query::read::differences::Differences;
use holdfast_rpc::counted_service::{self, CountedTables};
use holdfast_rpc::direct_append_service::{self, ClusterGates};
use holdfast_rpc::last_rows_service::StandbyRowsParts;
use holdfast_rpc::push_service::PushService;
use holdfast_rpc::sources_service::{self, ClusterSources};
use holdfast_rpc::{commit_reads_service, copy_service, last_rows_service, state_service, without_owner_service};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_slave::serve::standby_service;
use holdfast_tiers::remote::client::RemoteStore;
use holdfast_tiers::remote::server::server_service::{LocalTiers, TierServer};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tracing::info;

use super::availability_log::AvailabilityLog;
use super::captures::Captures;
use super::cluster::{ClusterKnowledge, OperatorRequests};
use super::cold_copies::ColdCopies;
use super::credentials::NodeCredentials;
use super::cut_off::CutOff;
use super::dashboard_owners::DashboardWorkers;
use super::definitions::NodeDefinitions;
use super::disk_probe::DiskProbe;
use super::erasure::{self, ErasureParts, NodeErasure};
use super::external::AdapterDeps;
use super::http::{self, HttpParts};
use super::observe::{Observed, Observer};
use super::queries::QueryRole;
use super::recovery::{RecordKeeper, RunningKeeper};
use super::rejoining::{keep_in_group, remember_cluster};
use super::roles::{Roles, WantedRoles};
use super::service_admission::ServiceAdmission;
use super::source_probes::SourceProbes;
use super::store_admission::StoreAdmission;
use super::tiers::Tiers;
use super::{
    DataDir, NodeError, NodeIdentity, RunningNode, backups, erasure_status, mysql, roll_call, sources, wiring,
};

/// A node whose tiers are open, and that neither accepts connections nor knows the masters yet.
struct StartingNode {
    config: Config,
    catalog: Catalog,
    identity: NodeIdentity,
    boot: BootId,
    http: SocketAddr,
    listen: SocketAddr,
    masters: Vec<String>,
    clock: Clock,
    metrics: Metrics,
    readiness: Readiness,
    roles: Roles,
    definitions: Arc<NodeDefinitions>,
    sources: ClusterSources,
    captures: Option<Captures>,
    source_probes: Option<Arc<SourceProbes>>,
    disk: Arc<DiskProbe>,
    cut_off: Arc<CutOff>,
    tiers: Tiers,
    /// If cold is a service.
    cold_copies: Option<ColdCopies>,
    router: TaskRouter,
    directories: DirectoryWatch,
    net: Arc<TcpNet>,
    mailbox: Arc<Mailbox>,
    services: Arc<Services>,
    credentials: Arc<NodeCredentials>,
    data: Arc<DataDir>,
    admission: Arc<StoreAdmission>,
    service_admission: Arc<ServiceAdmission>,
}

/// What is built on the roles and the tiers, and serves both other nodes and HTTP.
struct NodeServices {
    observer: Arc<Observer>,
    erasure: Arc<NodeErasure>,
    queries: Option<QueryRole>,
}

impl RunningNode {
    /// Needs a running actix `System`.
    pub async fn start(loaded: Loaded, identity: NodeIdentity, folder: &Path) -> Result<Self, NodeError> {
        let (node, socket, listener) = StartingNode::open(loaded, identity, folder).await?;
        let master = if node.identity.has(Role::Master) { Some(node.start_master().await?) } else { None };
        node.data.sync()?;
        let services = node.serve_nodes(node.role_handlers(master.as_ref())?);
        let listening = node.net.accept_from(listener, node.listen)?;
        let member = node.join(&services.observer);
        let mut tasks = node.spawn_watchers(&member, &services.observer, master.as_ref());
        tasks.extend(node.captures.clone().map(|captures| actix_web::rt::spawn(captures.reload_while_failing())));
        let keeper = master.as_ref().map(|master| node.keep_record(master));
        let cluster = node.cluster_knowledge(&member, &services.observer);
        tasks.push(actix_web::rt::spawn(cluster.clone().watch_masters(master.is_some())));
        let parts = node.http_parts(&member, cluster, &services);
        let NodeServices { observer, erasure, queries } = services;
        let StartingNode { config, identity, http, listen, roles, sources, credentials, .. } = node;
        tasks.extend(queries.iter().flat_map(|queries| queries.spawn(&roles, member.clone())));
        tasks.extend(
            queries.iter().map(|role| actix_web::rt::spawn(sources::tell_queries(sources.clone(), role.clone()))),
        );
        if let Some(role) = queries.clone() {
            let local = sources::local_rows_without_owner(node.captures.clone());
            tasks.push(actix_web::rt::spawn(sources::tell_rows_without_owner(sources.clone(), local, role)));
        }
        if erasure::ROLES.iter().any(|role| identity.has(*role)) {
            tasks.push(actix_web::rt::spawn(erasure.run(queries.clone())));
        }
        let mysql = mysql::MysqlPort::open(&config, queries.as_ref(), &credentials).await?;
        let server = http::serve(socket, &config.http, parts).map_err(|source| NodeError::Listen {
            address: http,
            source,
            option: "--http",
        })?;
        let (server, serving) = (server.handle(), actix_web::rt::spawn(server));
        info!(name = %identity.name, %http, %listen, data = %node.data.path().display(), "node started");
        let stop_timeout = config.node.stop_timeout.duration();
        Ok(Self {
            http,
            listen,
            identity,
            data: node.data,
            readiness: node.readiness,
            credentials,
            net: node.net,
            observer,
            directories: node.directories,
            boot: node.boot,
            member,
            master,
            keeper,
            admission: node.admission,
            service_admission: node.service_admission,
            roles,
            queries,
            tiers: node.tiers,
            server,
            mysql,
            serving,
            tasks,
            _listening: listening,
            stop_timeout,
        })
    }
}

impl StartingNode {
    /// Also gives the sockets for HTTP and for other nodes. They are bound first, so that a port in use fails the start early.
    async fn open(
        loaded: Loaded,
        identity: NodeIdentity,
        folder: &Path,
    ) -> Result<(Self, TcpSocket, TcpListener), NodeError> {
        let data = Arc::new(DataDir::open(folder, &loaded.config)?);
        let loaded = match data.definitions == loaded.config.definitions() {
            true => loaded,
            false => loaded.with_definitions(data.definitions.clone()).map_err(NodeError::Definitions)?,
        };
        let Loaded { config, catalog, folder: secrets } = loaded.clone();
        let (metrics, clock, readiness) = (Metrics::default(), Clock::System, Readiness::default());
        clock.await_vote();
        let credentials = Arc::new(NodeCredentials::read(&loaded, readiness.clone(), clock.clone())?);
        credentials.fetch_published_keys().await;
        data.changes.iter().for_each(|change| info!(change, "definitions have changed"));
        let (socket, http) = wiring::bind(config.http.listen)?;
        let failed = |source| NodeError::Listen { address: identity.listen, source, option: "--listen" };
        let (listener, listen) = identity.bind().await.map_err(failed)?;
        let boot = getrandom::u64().map_err(NodeError::Random)?;
        let own_address = identity.advertised(listen);
        let masters = if identity.masters.is_empty() { vec![own_address] } else { identity.masters.clone() };

        let (services, mailbox) = (Arc::new(Services::default()), Arc::new(Mailbox::default()));
        let peer = wiring::identity(&config, &identity, boot, listen, &secrets)?;
        let net = Arc::new(TcpNet::new(peer, config.net.clone(), &secrets, clock.clone(), services.clone())?);
        let (peers, directories) = (Peers::new(net.clone(), config.net.connections), mailbox.directory());
        let router = TaskRouter { me: identity.name.clone(), directories: directories.clone(), peers };
        let deps = AdapterDeps { config: &config, catalog: &catalog, secrets: &secrets, clock: &clock };
        let admission = StoreAdmission::new(&identity, &config, &data)?;
        let find_store = router.peers.find_store(directories.clone());
        let store = RemoteStore::new(find_store, config.tiers.remote.clone(), config.net.body);
        let tiers = Tiers::open(&store, data.path(), deps, &identity.roles).await?;
        let cold_copies = ColdCopies::open(&tiers, data.path(), &config, &router)?;
        let captures = || wiring::captures(&config, &catalog, (&secrets, data.path()), &tiers, (&clock, &metrics));
        let captures = identity.has(Role::Capture).then(captures).transpose()?;
        let wanted = WantedRoles {
            gate: identity.has(Role::Gate),
            slave: identity.has(Role::Slave),
            captures: captures.clone(),
        };

        let definitions = Arc::new(NodeDefinitions::new(loaded, data.clone(), tiers.clone(), captures.clone()));
        let local = captures.as_ref().map(Captures::local_sources);
        let sources = ClusterSources { catalog: definitions.present.clone(), local, router: router.clone() };
        let roles = Roles::start(&config, definitions.clone(), &tiers, router.clone(), wanted, (&clock, &metrics))?;
        let node = Self {
            source_probes: captures.clone().map(|captures| SourceProbes::new(captures, router.clone())),
            service_admission: ServiceAdmission::new(tiers.services(), &identity.roles, router.clone()),
            disk: Arc::default(),
            cut_off: Arc::default(),
            config,
            catalog,
            identity,
            boot,
            http,
            listen,
            masters,
            clock,
            metrics,
            readiness,
            roles,
            definitions,
            sources,
            captures,
            tiers,
            cold_copies,
            router,
            directories,
            net,
            mailbox,
            services,
            credentials,
            data,
            admission,
        };
        Ok((node, socket, listener))
    }

    async fn start_master(&self) -> Result<RunningMaster, NodeError> {
        let Self { config, catalog, identity, masters, clock, metrics, net, data, .. } = self;
        let parts = MasterParts {
            settings: config.master.clone(),
            alerts: config.alert_settings(),
            scale_out: config.tiers.kv.scale_out.clone(),
            cluster: config.cluster.name.clone(),
            folder: data.path().join("master"),
            name: identity.name.clone(),
            me: identity.advertised(self.listen),
            masters: masters.clone(),
            partitions: config.cluster.partitions,
            sources: config.sources.iter().map(|source| source.name.as_str().into()).collect(),
            manual: config.tiers.manual(),
            definitions: wiring::first_definitions(config, catalog, data),
            is_file_edited: data.is_file_edited,
            compares_with_tiers: true,
            is_store_a_task: config.tiers.is_store_a_task(),
            net: net.clone(),
            clock: clock.clone(),
            metrics: metrics.clone(),
        };
        Ok(RunningMaster::start(parts).await?)
    }

    fn role_handlers(&self, master: Option<&RunningMaster>) -> Result<BTreeMap<u16, Arc<dyn Handler>>, NodeError> {
        let Self { config, identity, roles, definitions, sources, tiers, mailbox, .. } = self;
        let mut handlers: BTreeMap<u16, Arc<dyn Handler>> = BTreeMap::new();
        handlers.insert(service::NODE, mailbox.clone());
        handlers.extend(self.service_admission.clone().handlers());
        handlers.extend(master.into_iter().flat_map(RunningMaster::handlers));
        if let Some(store) = &tiers.store {
            handlers.insert(service::STORE, store.clone());
        } else if identity.has(Role::Store) {
            let server =
                TierServer::start(tiers.local(), config.store.clone(), config.net.body).map_err(NodeError::Thread)?;
            handlers.insert(service::STORE, self.admission.guard(server));
        }
        if identity.has(Role::Slave) {
            handlers.insert(service::PUSH, Arc::new(PushService { local: roles.owners.clone() }));
            handlers.insert(service::LIMIT_TRIM, roles.owners.clone().trim_handler());
            handlers.insert(service::OWNER_READS, state_service::handler(roles.states.clone()));
            handlers.insert(service::CHANGES_SINCE_COLD, state_service::changes_handler(roles.states.clone()));
            handlers.insert(service::ARCHIVE, state_service::archive_handler(roles.states.clone()));
            handlers.insert(service::OWNER_MOMENT, state_service::moment_handler(roles.states.clone()));
            handlers.extend(commit_reads_service::handlers(&roles.states));
            handlers.extend(last_rows_service::handlers(&roles.states));
            handlers.insert(service::RECEIPTS, state_service::receipts_handler(roles.states.clone()));
            handlers.insert(service::CHANGED_KEYS, state_service::changed_keys_handler(roles.states.clone()));
            handlers.insert(service::COUNTED, counted_service::handler(roles.counted.clone()));
            handlers.insert(service::LISTINGS, roles.views.listing_handler());
            handlers.insert(service::LAST_SNAPSHOT, standby_service::handler(roles.local_partitions.clone()));
            handlers.insert(service::COPY_STATE, copy_service::handler(roles.copies.clone()));
            handlers.extend(self.cold_copies.iter().map(|copies| (service::COLD_COPIES, copies.handler())));
            let stand_in = LocalTiers { kv: roles.kv_routes.store.clone(), ..tiers.local() };
            let server =
                TierServer::start(stand_in, config.store.clone(), config.net.body).map_err(NodeError::Thread)?;
            handlers.insert(service::STAND_IN, server);
        }
        handlers.extend(sources.local.clone().map(|local| (service::SOURCES, sources_service::handler(local))));
        let counts = sources::local_rows_without_owner(self.captures.clone());
        handlers.insert(service::ROWS_WITHOUT_OWNER, without_owner_service::handler(counts));
        handlers.extend(self.source_probes.clone().map(|probes| (service::PROBE_SOURCE, probes.handler())));
        if identity.has(Role::Gate) {
            let gates = &roles.local_gates;
            handlers.insert(
                service::INGEST,
                ingest_service::handler(definitions.for_rows.clone(), gates_service::lookup(gates)),
            );
            handlers
                .insert(service::DIRECT_APPEND, direct_append_service::handler(gates_service::direct_appends(gates)));
        }
        Ok(handlers)
    }

    fn serve_nodes(&self, mut handlers: BTreeMap<u16, Arc<dyn Handler>>) -> NodeServices {
        let Self { config, identity, clock, metrics, roles, tiers, router, directories, services, data, .. } = self;
        let differences = Arc::new(Differences::default());
        let queries = identity.has(Role::Query).then(|| {
            let service =
                wiring::query(config, (tiers, roles), (router.clone(), differences.clone()), (clock, metrics));
            QueryRole::new(service, config, (tiers, roles), router.clone(), (self.boot, data.path()))
        });
        let observer = Arc::new(Observer::new(Observed {
            me: identity.name.clone(),
            build: identity.build,
            roles: roles.clone(),
            tiers: tiers.clone(),
            directories: directories.clone(),
            differences,
            alerts: queries.as_ref().map(|role| role.alerts.clone()),
            source_probes: self.source_probes.clone(),
            disk: self.disk.clone(),
            availability: AvailabilityLog::open(data.path(), metrics.clone(), clock.clone()),
            clock: clock.clone(),
            metrics: metrics.clone(),
        }));
        let erasure = NodeErasure::new(ErasureParts {
            router: router.clone(),
            observer: observer.clone(),
            tiers: tiers.clone(),
            partitions: config.cluster.partitions,
            is_slave: identity.has(Role::Slave),
            captures: self.captures.clone(),
            views: identity.has(Role::Query).then(|| roles.views.clone()),
            catalog: roles.definitions.present.clone(),
            folder: data.path().to_owned(),
            clock: clock.clone(),
        });
        handlers.extend(erasure.handlers());
        handlers.extend(queries.iter().flat_map(QueryRole::handlers));
        if let Some(role) = queries.as_ref().filter(|_| identity.has(Role::Slave)) {
            handlers.insert(service::DASHBOARDS, DashboardWorkers::handler(role.service.clone()));
        }
        services.set(handlers);
        NodeServices { observer, erasure, queries }
    }

    /// Registers with the masters. Tasks arrive from then on.
    fn join(&self, observer: &Arc<Observer>) -> Arc<Member> {
        let Self { config, identity, masters, clock, roles, captures, router, net, mailbox, .. } = self;
        let reporter: Reporter = {
            let observer = observer.clone();
            Arc::new(move || {
                let observer = observer.clone();
                Box::pin(async move { observer.report().await })
            })
        };
        let member = Arc::new(Member::start(
            mailbox,
            MemberParts {
                profile: identity.profile(config, self.boot, self.listen, self.http),
                masters: self.data.masters(masters),
                settings: MemberSettings {
                    heartbeat: config.master.node_heartbeat,
                    reclaim: Millis(config.master.handover.0 * 2),
                },
                configured_version: config.cluster.version,
                net: net.clone(),
                tasks: Arc::new(roles.clone()),
                may_join: self.service_admission.may_join(),
                reporter,
                clock: clock.clone(),
            },
        ));
        roles.masters.connect(&member);
        if let Some(captures) = captures {
            let gates = Arc::new(ClusterGates {
                local: gates_service::direct_appends(&roles.local_gates),
                router: router.clone(),
                // The gate itself answers within `direct_wait`.
                deadline: Millis(config.gate.direct_wait.0 * 2),
            });
            let (local, router) = (roles.counted.clone(), router.clone());
            captures.connect(&member, gates, CountedTables { local, router, deadline: config.capture.answer });
        }
        member
    }

    fn spawn_watchers(
        &self,
        member: &Arc<Member>,
        observer: &Arc<Observer>,
        master: Option<&RunningMaster>,
    ) -> Vec<JoinHandle<()>> {
        let Self { clock, metrics, roles, definitions, tiers, router, directories, credentials, .. } = self;
        let (me, masters) = (self.identity.advertised(self.listen), self.data.masters(&self.masters));
        let mut tasks = vec![
            actix_web::rt::spawn(self.service_admission.clone().run(self.admission.may_serve(), me, masters)),
            actix_web::rt::spawn(self.admission.clone().ask(member.clone(), self.data.clone())),
            actix_web::rt::spawn(observer.clone().sample()),
            actix_web::rt::spawn(observer.availability().keep_saving()),
            actix_web::rt::spawn(credentials.clone().follow_published_keys()),
            actix_web::rt::spawn(router.peers.clone().follow_directories(directories.clone())),
            actix_web::rt::spawn(tiers.clone().watch()),
            actix_web::rt::spawn(tiers.guards.clone().follow(directories.clone(), clock.clone(), metrics.clone())),
            actix_web::rt::spawn(report_tiers(tiers.clone(), member.clone())),
            actix_web::rt::spawn(roles.kv_routes.clone().clear_after_bypass()),
            actix_web::rt::spawn(remember_cluster(directories.clone(), self.masters.clone(), self.data.clone())),
            actix_web::rt::spawn(self.disk.clone().run(self.data.path().to_owned(), directories.clone())),
            actix_web::rt::spawn(self.cut_off.clone().run(member.clone(), tiers.clone(), clock.clone())),
            actix_web::rt::spawn(roll_call::answer(tiers.clone(), router.clone())),
        ];
        tasks.extend(self.cold_copies.clone().map(|copies| actix_web::rt::spawn(copies.keep_current())));
        tasks.extend(self.source_probes.clone().map(|probes| actix_web::rt::spawn(probes.run())));
        if self.identity.has(Role::Slave) {
            let parts = StandbyRowsParts {
                catalog: definitions.present.clone(),
                directories: directories.clone(),
                partitions: self.config.cluster.partitions,
                memory_bytes: self.config.slave.standby_memory.bytes() / 4,
            };
            let follow = roles.states.standby.clone().follow(parts, roles.states.clone(), router.clone());
            tasks.push(actix_web::rt::spawn(follow));
        }
        if self.identity.has(Role::Query) {
            tasks.push(actix_web::rt::spawn(roles.views.clone().sweep()));
        }
        if let Some(master) = master {
            let rejoin = Rejoin::new(self.identity.advertised(self.listen), self.masters.clone());
            tasks.push(actix_web::rt::spawn(keep_in_group(master.handle(), member.clone(), rejoin)));
            tasks.push(actix_web::rt::spawn(definitions.clone().change_over(OperatorRequests(member.clone()))));
        }
        tasks
    }

    fn keep_record(&self, master: &RunningMaster) -> RunningKeeper {
        let Self { config, definitions, tiers, directories, data, .. } = self;
        RecordKeeper::start(master.handle(), config, (tiers, definitions), data.clone(), directories.clone())
    }

    fn cluster_knowledge(&self, member: &Arc<Member>, observer: &Arc<Observer>) -> Arc<ClusterKnowledge> {
        let Self { config, identity, clock, readiness, .. } = self;
        Arc::new(ClusterKnowledge {
            me: identity.name.clone(),
            build: identity.build,
            config: config.clone(),
            member: member.clone(),
            observer: observer.clone(),
            services: self.tiers.services().all,
            readiness: readiness.clone(),
            clock: clock.clone(),
            alone_since_ms: Mutex::default(),
            past: Mutex::default(),
            no_master: Mutex::default(),
        })
    }

    fn http_parts(&self, member: &Arc<Member>, cluster: Arc<ClusterKnowledge>, services: &NodeServices) -> HttpParts {
        let NodeServices { erasure, queries, .. } = services;
        let Self {
            config,
            identity,
            clock,
            metrics,
            readiness,
            roles,
            definitions,
            sources,
            tiers,
            router,
            directories,
            credentials,
            ..
        } = self;
        let view = Arc::new(move || {
            let cluster = cluster.clone();
            Box::pin(async move { cluster.view().await }) as futures::future::BoxFuture<'static, _>
        });
        let hub = Hub::new(view.clone(), readiness.clone(), config.http.event_streams);
        let judged = member.clone();
        let cut_off = self.cut_off.clone();
        let admin = AdminState {
            trouble: Arc::new(move || judged.trouble().or_else(|| cut_off.trouble())),
            readiness: readiness.clone(),
            metrics: metrics.clone(),
            view,
            hub,
            masters: Arc::new(OperatorRequests(member.clone())),
        };
        HttpParts {
            lost_files: wiring::lost_files(config, tiers, clock),
            credentials: credentials.clone(),
            admin: Data::new(admin),
            backups: backups::source(config, (tiers, roles), router.clone(), member.clone(), clock),
            erasure: Data::new(erasure_status::source(erasure.clone(), config)),
            definitions: Data::new(DefinitionsState {
                timezone: self.config.cluster.timezone.clone(),
                partitions: self.config.cluster.partitions,
                definitions: definitions.clone(),
                masters: Arc::new(OperatorRequests(member.clone())),
            }),
            sources: Data::new(sources.clone()),
            ingest: wiring::ingest(config, (tiers, roles), router.clone(), (clock, metrics), identity.has(Role::Gate)),
            query: queries.clone().ok_or_else(|| wiring::other_query_nodes(directories.clone())),
        }
    }
}

/// Reports to the masters at once when a tier fails or is back.
async fn report_tiers(tiers: Tiers, member: Arc<Member>) {
    let guards = tiers.guards.clone();
    guards.watch(async || member.tiers_are(tiers.reports()).await).await;
}
