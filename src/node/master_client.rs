//! Lets tasks ask the masters. It is connected later, since tasks are made before the `Member` that owns them.
//!
//! Invariant: a request ends within its timeout, and keeps no stopped node alive.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_member::member_service::Member;
use holdfast_model::format::version::ClusterVersion;
use holdfast_net::control::{MasterReply, MasterRequest};

/// After that, the task retries.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub struct MasterClient(Arc<OnceLock<Weak<Member>>>);

impl MasterClient {
    pub fn connect(&self, member: &Arc<Member>) {
        self.0.get_or_init(|| Arc::downgrade(member));
    }

    /// As the masters have last announced it.
    pub fn cluster_version(&self) -> ClusterVersion {
        let member = self.0.get().and_then(Weak::upgrade);
        member.map(|member| member.directory().borrow().cluster_version).unwrap_or_default()
    }

    pub fn ask(&self, request: MasterRequest) -> BoxFuture<'static, MasterReply> {
        match self.0.get().and_then(Weak::upgrade) {
            Some(member) => async move { member.ask(&request, TIMEOUT).await }.boxed(),
            None => async { MasterReply::NotActive { active: None } }.boxed(),
        }
    }
}
