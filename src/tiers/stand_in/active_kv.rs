//! kv or its stand-in, whichever its user was last told to use.
//!
//! Invariant: a call goes to the store that its caller has in mind. The answer of a store that is no longer in use is an
//! error: it would be taken for one of the other store.

use std::sync::Arc;

use crate::TierError;
use crate::kv::Kv;

pub struct ActiveKv {
    kv: Arc<dyn Kv>,
    /// `kv`, or its stand-in.
    current: Arc<dyn Kv>,
    is_bypassed: bool,
    generation: Generation,
}

/// Grows with every switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation(u64);

impl ActiveKv {
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        Self { current: kv.clone(), kv, is_bypassed: false, generation: Generation(0) }
    }

    /// The user was told that kv is bypassed, or no longer is.
    pub fn switched(&mut self, is_bypassed: bool) {
        if self.is_bypassed != is_bypassed {
            let substitute = self.kv.stand_in().filter(|_| is_bypassed);
            (self.current, self.is_bypassed) = (substitute.unwrap_or_else(|| self.kv.clone()), is_bypassed);
            self.generation.0 += 1;
        }
    }

    /// The store to call now, and the generation to pass to `while_current` with its answer.
    pub fn current(&self) -> (Arc<dyn Kv>, Generation) {
        (self.current.clone(), self.generation)
    }

    /// The answer to a call, or an error if kv was switched since the call.
    pub fn while_current<T>(&self, generation: Generation, answer: Result<T, TierError>) -> Result<T, TierError> {
        if generation == self.generation { answer } else { Err(switched_error()) }
    }
}

/// The call may have been done.
pub fn switched_error() -> TierError {
    TierError::Unavailable { tier: "kv", reason: "a bypass of kv began or ended during the call".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::memory::MemoryKv;

    #[test]
    fn what_is_heard_from_the_place_before_is_no_answer() {
        let mut kv = ActiveKv::new(Arc::new(MemoryKv::new(1)));
        let (_, first) = kv.current();
        kv.switched(false);
        assert_eq!(kv.while_current(first, Ok(1)), Ok(1), "as it was");
        kv.switched(true);
        assert!(kv.while_current(first, Ok(1)).is_err_and(|error| error.is_retryable()));
        kv.switched(false);
        assert!(kv.while_current(first, Ok(1)).is_err(), "back again it is not the same");
        assert_eq!(kv.while_current(kv.current().1, Ok(2)), Ok(2));
    }
}
