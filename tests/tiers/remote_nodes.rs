//! A node with the role store and a node that uses its tiers, connected by sockets on loopback as two processes are.
//!
//! Invariant: settings are the defaults, except for those under test.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast::config::{Config, Layers, Loaded};
use holdfast::net::link::{
    CallRefusal, Fingerprint, Handler, Identity, Link, Listening, Net, Peer, StreamReader, StreamWriter,
};
use holdfast::net::service::{STORE, Services};
use holdfast::net::tcp::TcpNet;
use holdfast::runtime::clock::Clock;
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::hot::memory::MemoryHot;
use holdfast::tiers::kv::memory::MemoryKv;
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::memory::MemoryMq;
use holdfast::tiers::remote::client::RemoteStore;
use holdfast::tiers::remote::mq::RemoteMq;
use holdfast::tiers::remote::server::server_service::{LocalTiers, TierServer};
use tokio::runtime::{Builder, Handle};

use crate::metric_rows::{GMV, gmv};
use crate::wait;

/// The runtime for timers and connections of all tests.
pub fn runtime() -> &'static Handle {
    static RUNTIME: OnceLock<Handle> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        handle
    })
}

/// In-memory tiers.
pub fn in_memory(partitions: u16) -> LocalTiers {
    LocalTiers {
        mq: Arc::new(MemoryMq::new(partitions)),
        kv: Arc::new(MemoryKv::new(partitions)),
        hot: Arc::new(MemoryHot::new(partitions)),
        cache: Arc::new(MemoryCache::new(partitions, 256 << 20)),
        answers: Arc::new(holdfast::tiers::cache::memory_answers::MemoryAnswers::new(64 << 20)),
        cold: Arc::new(ParquetStore::in_memory(partitions, &gmv(&GMV))),
        partitions,
    }
}

pub fn config() -> Config {
    Loaded::new(Layers::new(None, [])).unwrap().config
}

/// Both nodes.
pub struct RemoteStoreNodes {
    config: Config,
    store_net: TcpNet,
    _user_net: TcpNet,
    address: String,
    listening: Mutex<Option<Listening>>,
    pub link: Arc<dyn Link>,
    pub counted: Arc<Counted>,
}

fn net(name: &str, config: &Config, handler: Arc<dyn Handler>) -> TcpNet {
    static BOOTS: AtomicU64 = AtomicU64::new(1);
    let boot = u128::from(BOOTS.fetch_add(1, Ordering::Relaxed));
    let me = Peer { name: name.into(), roles: vec![], addresses: vec![], boot };
    let agreed = Fingerprint::new([("partitions", "4")]);
    let identity = Identity {
        cluster: "shop".into(),
        secret: b"secret".to_vec(),
        accepted_secret: None,
        shared_settings: agreed,
        me,
    };
    TcpNet::new(identity, config.net.clone(), ".".as_ref(), Clock::System, handler).unwrap()
}

impl RemoteStoreNodes {
    pub fn of(tiers: LocalTiers) -> Arc<Self> {
        Self::with(config(), tiers)
    }

    pub fn with(config: Config, tiers: LocalTiers) -> Arc<Self> {
        let server = TierServer::start(tiers, config.store.clone(), config.net.body).unwrap();
        let counted = Arc::new(Counted { server, calls: AtomicUsize::new(0), streams: AtomicUsize::new(0) });
        let services = Services::default();
        services.set(BTreeMap::from([(STORE, counted.clone() as Arc<dyn Handler>)]));
        let _within = runtime().enter();
        let store_net = net("store", &config, Arc::new(services));
        let user_net = net("user", &config, Arc::new(Services::default()));
        let listening = wait(store_net.listen("127.0.0.1:0")).unwrap();
        let address = listening.address.clone();
        let link = user_net.dial(&address);
        let listening = Mutex::new(Some(listening));
        let nodes = Self { config, store_net, _user_net: user_net, address, listening, link, counted };
        nodes.wait_until_up();
        Arc::new(nodes)
    }

    pub fn wait_until_up(&self) {
        let mut state = self.link.state();
        let up = state.wait_for(|state| state.peer().is_some());
        wait(async { tokio::time::timeout(Duration::from_secs(20), up).await.unwrap().map(drop) }).unwrap();
    }

    /// Makes the store unreachable, and closes its connections.
    pub fn take_down(&self) {
        self.listening.lock().unwrap().take();
        let mut state = self.link.state();
        let down = state.wait_for(|state| state.peer().is_none());
        wait(async { tokio::time::timeout(Duration::from_secs(20), down).await.unwrap().map(drop) }).unwrap();
    }

    pub fn bring_up(&self) {
        let _within = runtime().enter();
        *self.listening.lock().unwrap() = Some(wait(self.store_net.listen(&self.address)).unwrap());
        self.wait_until_up();
    }

    /// The store's tiers as the other node uses them. Keeps both nodes running.
    pub fn store(self: &Arc<Self>) -> Arc<RemoteStore> {
        let nodes = self.clone();
        let link_to = Arc::new(move || Some(nodes.link.clone()));
        RemoteStore::new(link_to, self.config.tiers.remote.clone(), self.config.net.body)
    }

    pub fn mq(self: &Arc<Self>) -> Arc<dyn Mq> {
        let _within = runtime().enter();
        Arc::new(RemoteMq::start(&self.store()))
    }
}

/// Counts the calls to the store.
pub struct Counted {
    pub server: Arc<TierServer>,
    pub calls: AtomicUsize,
    pub streams: AtomicUsize,
}

impl Handler for Counted {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.server.call(peer, service, body)
    }

    fn receive<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, ()> {
        self.server.receive(peer, service, body)
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        self.streams.fetch_add(1, Ordering::Relaxed);
        self.server.stream(peer, service, writer, reader)
    }
}
