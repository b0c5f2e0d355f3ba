//! Shares a worker's thread among clients, by the time that their requests take on it.
//!
//! A worker runs whatever is ready, in order. So hundreds of one client's requests would all come before a probe, or another
//! client's. Here they queue behind each other, and after each slice of their time everything else gets its turn.
//!
//! Invariant: between two pauses a client has the thread for a slice and one more poll.

use std::cell::RefCell;
use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures::{pending, poll};
use tokio::sync::Mutex;
use tokio::task::yield_now;

use super::clock::instant;

const SLICE: Duration = Duration::from_micros(250);
/// Idle clients are forgotten whenever so many more are known.
const SWEEP_CLIENTS: usize = 1_024;

/// A client's time since its last pause. The lock is its queue.
type UsedTime = Rc<Mutex<Duration>>;

fn used_by(client: u64) -> UsedTime {
    thread_local!(static CLIENTS: RefCell<HashMap<u64, UsedTime>> = RefCell::default());
    CLIENTS.with_borrow_mut(|clients| {
        if clients.len().is_multiple_of(SWEEP_CLIENTS) && !clients.contains_key(&client) {
            clients.retain(|_, used| Rc::strong_count(used) > 1);
        }
        clients.entry(client).or_default().clone()
    })
}

/// Polls `work` in the turns of its client, if it has one. `work` must not call this again: it would wait for itself.
pub async fn in_turns<F: Future>(client: Option<u64>, work: F) -> F::Output {
    let mut work = pin!(work);
    let Some(used) = client.map(used_by) else { return work.await };
    loop {
        let mut used = used.lock().await;
        if *used >= SLICE {
            // It returns after the worker has looked for new connections and requests.
            yield_now().await;
            *used = Duration::ZERO;
        }
        let began = instant();
        let polled = poll!(&mut work);
        *used += instant() - began;
        drop(used);
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => pending!(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[actix_web::test]
    async fn a_client_with_many_requests_lets_another_go_first() {
        let order = Rc::new(RefCell::new(Vec::new()));
        let request = |client: u64| {
            let order = order.clone();
            actix_web::rt::spawn(in_turns(Some(client), async move {
                std::thread::sleep(SLICE);
                order.borrow_mut().push(client);
            }))
        };
        join_all([1, 1, 1, 1, 2].map(request)).await;
        assert_eq!(*order.borrow(), [1, 2, 1, 1, 1]);
    }

    #[actix_web::test]
    async fn i6_idle_clients_are_forgotten() {
        let busy = used_by(0);
        let idle = Rc::downgrade(&used_by(1));
        (2..2 * SWEEP_CLIENTS as u64).for_each(|client| drop(used_by(client)));
        assert!(idle.upgrade().is_none() && Rc::ptr_eq(&busy, &used_by(0)));
    }
}
