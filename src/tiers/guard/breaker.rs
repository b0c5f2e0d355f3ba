//! A circuit breaker: decides whether calls to a tier are let through. Pure.
//!
//! Callers report how their calls end, but only a probe decides that the tier is unavailable: a harmless call of the breaker's own,
//! one at a time, beside the callers. A probe is due when calls fail, when nobody has been answered for a while, when a
//! caller waits in vain, and again and again while the tier is refused.
//!
//! Invariant: calls are refused only if the tier failed several times in a row, the last time a probe; if it left the probe
//! without an answer while nobody else got one; or if an operator took it out of use. How long callers wait decides nothing,
//! so a slow tier stays in use. Probes never stop, so a tier that has recovered is used again. A tier so slow that it looks
//! like one that hangs is refused until it is quicker, and not taken back in between.

use std::sync::Arc;

use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use serde::{Deserialize, Serialize};

/// A probe is given up after this many times `silence`.
const PROBE_LIMIT: i64 = 3;
/// A tier that was found to be slow may stay silent this many times longer. No more than that: its callers wait meanwhile.
const SLOW_FACTOR: i64 = 2;
/// Callers who wait in vain can cause this many probes within `silence` at most: a tier without room for a probe answers
/// nobody else, either.
const REQUESTED_PROBES: i64 = 10;

/// When a breaker opens and closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Failures in a row until calls are refused,
    pub failures: u32,
    /// if they come within this time.
    pub within: Millis,
    /// Without an answer to anybody, until the tier is probed.
    pub idle: Millis,
    /// A probe without an answer for this long, while nobody else is answered either, is as bad as `failures`.
    pub silence: Millis,
    /// Pauses between probes of a tier that fails or is refused.
    pub probe: Backoff,
    /// Answered probes in a row until the tier is used again.
    pub successes: u32,
}

/// A call that was let through, or a probe. Its caller reports how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardedCall(u64);

/// How good the callers' other way is. The value divides the silence after which they take it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// It has the same data.
    AsGood = 5,
    /// It may have less.
    Lesser = 2,
}

#[derive(Debug)]
enum State {
    Closed {
        /// In a row, and the time of the first.
        failures: u32,
        first_ms: i64,
    },
    Open {
        reason: Arc<str>,
        attempts: u32,
        successes: u32,
        next_ms: i64,
    },
    /// An operator took the tier out of use.
    ForcedOpen {
        reason: Arc<str>,
    },
}

const CLOSED: State = State::Closed { failures: 0, first_ms: 0 };

/// The probe under way. Its times count only while this process runs, so a pause of the process is not the tier's silence.
#[derive(Debug)]
struct RunningProbe {
    call: GuardedCall,
    waited_ms: i64,
    /// Since somebody else was answered.
    silent_ms: i64,
    /// `Breaker::answers` at the last check.
    answers: u64,
}

/// One process's breaker of one tier.
#[derive(Debug)]
pub struct Breaker {
    settings: Settings,
    fallback: Fallback,
    state: State,
    newest_call: GuardedCall,
    /// The newest call when the tier last answered. Failures of earlier calls say nothing about the tier now.
    answered_call: GuardedCall,
    answers: u64,
    answered_ms: i64,
    probe: Option<RunningProbe>,
    /// A caller waits in vain: a probe is due at once.
    probe_now: bool,
    probed_ms: i64,
    /// How long the tier may be silent; longer if it was found to be slow.
    silence_limit_ms: i64,
    /// How long the last probe waited for its answer.
    probe_latency_ms: i64,
    returns: u64,
}

impl Breaker {
    pub fn new(settings: Settings, fallback: Fallback) -> Self {
        Self {
            settings,
            fallback,
            state: CLOSED,
            newest_call: GuardedCall(0),
            answered_call: GuardedCall(0),
            answers: 0,
            answered_ms: i64::MIN,
            probe: None,
            probe_now: false,
            probed_ms: i64::MIN,
            silence_limit_ms: settings.silence.as_i64(),
            probe_latency_ms: 0,
            returns: 0,
        }
    }

    /// Why calls are refused, if they are.
    pub fn refusal(&self) -> Option<&Arc<str>> {
        match &self.state {
            State::Open { reason, .. } | State::ForcedOpen { reason } => Some(reason),
            State::Closed { .. } => None,
        }
    }

    /// What is wrong with the tier itself. An operator's drill is not.
    pub fn trouble(&self) -> Option<&Arc<str>> {
        self.refusal().filter(|_| matches!(self.state, State::Open { .. }))
    }

    /// Has the tier been silent for so long that callers with a fallback had better take it? The tier stays in use: it may
    /// yet answer.
    pub fn is_silent(&self) -> bool {
        let fallback = if self.is_slow() { Fallback::Lesser } else { self.fallback };
        let limit_ms = self.silence_limit_ms / fallback as i64;
        self.probe.as_ref().is_some_and(|probe| probe.silent_ms >= limit_ms.max(1))
    }

    /// Does the tier take longer to answer than callers with the best fallback would wait? They would leave every time and
    /// never get an answer.
    fn is_slow(&self) -> bool {
        self.probe_latency_ms >= self.silence_limit_ms / Fallback::AsGood as i64
    }

    /// How many calls were answered.
    pub fn answers(&self) -> u64 {
        self.answers
    }

    /// A caller with a fallback has waited since the tier had given `answers` answers. A probe is due if there was none since.
    /// Gives whether one is due.
    pub fn request_probe(&mut self, answers: u64) -> bool {
        self.probe_now |= answers == self.answers && self.probe.is_none();
        self.probe_now
    }

    /// How often the tier was refused and then used again.
    pub fn returns(&self) -> u64 {
        self.returns
    }

    /// Lets a call through, or gives the reason why not.
    pub fn call(&mut self) -> Result<GuardedCall, Arc<str>> {
        match self.refusal() {
            Some(reason) => Err(reason.clone()),
            None => Ok(self.next_call()),
        }
    }

    fn next_call(&mut self) -> GuardedCall {
        self.newest_call.0 += 1;
        self.newest_call
    }

    /// The tier answered, whatever the answer was.
    pub fn answered(&mut self, now_ms: i64, call: GuardedCall) {
        let probe = self.probe.take_if(|probe| probe.call == call);
        if let Some(probe) = &probe {
            let (least_ms, waited_ms) = (self.settings.silence.as_i64(), probe.waited_ms);
            self.silence_limit_ms =
                (2 * waited_ms).max(self.silence_limit_ms / 2).clamp(least_ms, SLOW_FACTOR * least_ms);
            self.probe_latency_ms = waited_ms;
        }
        match &mut self.state {
            State::Closed { failures, .. } => *failures = 0,
            State::Open { successes, attempts, next_ms, .. } if probe.is_some() => {
                let longest_ms = SLOW_FACTOR * self.settings.silence.as_i64();
                if probe.is_some_and(|probe| probe.waited_ms >= longest_ms) {
                    // Too slow: back in use, the tier would be refused again at once.
                    (*successes, *next_ms) = (0, now_ms.saturating_add(self.settings.idle.as_i64()));
                    return;
                }
                (*successes, *attempts, *next_ms) = (*successes + 1, 0, now_ms);
                if *successes >= self.settings.successes {
                    self.state = CLOSED;
                    self.returns += 1;
                }
            }
            // The call was made before the breaker opened.
            State::Open { .. } | State::ForcedOpen { .. } => return,
        }
        (self.answered_call, self.answered_ms) = (self.newest_call, now_ms);
        self.answers += 1;
    }

    pub fn failed(&mut self, now_ms: i64, call: GuardedCall, reason: &str) {
        let is_probe = self.probe.take_if(|probe| probe.call == call).is_some();
        let Settings { failures: most, within, .. } = self.settings;
        match &mut self.state {
            State::Closed { failures, first_ms } if call.0 > self.answered_call.0 => {
                if *failures == 0 || (now_ms - *first_ms).abs() > within.as_i64() {
                    (*failures, *first_ms) = (0, now_ms);
                }
                *failures = failures.saturating_add(1);
                if is_probe && *failures >= most {
                    self.open(now_ms, reason);
                }
            }
            State::Open { .. } if is_probe => self.open(now_ms, reason),
            // The call was made before the tier last answered, or before the breaker opened.
            _ => {}
        }
    }

    /// The call ended without saying anything about the tier, because there was no room for it.
    pub fn inconclusive(&mut self, now_ms: i64, call: GuardedCall) {
        if self.probe.take_if(|probe| probe.call == call).is_some()
            && let State::Open { next_ms, .. } = &mut self.state
        {
            *next_ms = now_ms.saturating_add(self.settings.probe.first.as_i64());
        }
    }

    fn open(&mut self, now_ms: i64, reason: &str) {
        let attempts = match &self.state {
            State::Open { attempts, .. } => attempts.saturating_add(1),
            _ => 1,
        };
        let next_ms = now_ms.saturating_add(self.settings.probe.delay(attempts).as_i64());
        self.state = State::Open { reason: reason.into(), attempts, successes: 0, next_ms };
    }

    /// Begins a probe if one is due.
    pub fn start_probe(&mut self, now_ms: i64) -> Option<GuardedCall> {
        let next_ms = self.next_probe_ms()?;
        // A longer wait than any pause means that the clock was set back: that does not postpone the probe.
        let longest_ms = self.settings.probe.most.as_i64().max(self.settings.idle.as_i64());
        if now_ms < next_ms && next_ms.saturating_sub(now_ms) <= longest_ms {
            return None;
        }
        let (call, answers) = (self.next_call(), self.answers);
        self.probe = Some(RunningProbe { call, waited_ms: 0, silent_ms: 0, answers });
        (self.probed_ms, self.probe_now) = (now_ms, false);
        Some(call)
    }

    /// When the next probe is due; `None`: one is under way, or an operator holds the tier.
    pub fn next_probe_ms(&self) -> Option<i64> {
        let after = |at_ms: i64, pause: Millis| at_ms.saturating_add(pause.as_i64());
        match &self.state {
            _ if self.probe.is_some() => None,
            State::ForcedOpen { .. } => None,
            State::Open { next_ms, .. } => Some(*next_ms),
            State::Closed { failures: 0, .. } if self.probe_now => {
                Some(self.probed_ms.saturating_add(self.settings.silence.as_i64() / REQUESTED_PROBES))
            }
            // Only a probe can show that the tier is quick again.
            State::Closed { failures: 0, .. } if self.is_slow() => Some(after(self.probed_ms, self.settings.idle)),
            State::Closed { failures: 0, .. } => Some(after(self.answered_ms.max(self.probed_ms), self.settings.idle)),
            State::Closed { .. } => Some(after(self.probed_ms, self.settings.probe.first)),
        }
    }

    /// The probe has waited for `more_ms` of this process's running time. Gives whether to go on waiting.
    pub fn probe_waits(&mut self, now_ms: i64, call: GuardedCall, more_ms: i64) -> bool {
        let Some(probe) = self.probe.as_mut().filter(|probe| probe.call == call) else { return false };
        probe.waited_ms += more_ms;
        probe.silent_ms = if probe.answers == self.answers { probe.silent_ms + more_ms } else { 0 };
        probe.answers = self.answers;
        let (silent_ms, waited_ms) = (probe.silent_ms, probe.waited_ms);
        if matches!(self.state, State::Closed { .. }) && silent_ms >= self.silence_limit_ms {
            self.open(now_ms, &format!("no answer for {silent_ms} ms"));
        }
        if waited_ms < PROBE_LIMIT * self.settings.silence.as_i64() {
            return true;
        }
        // A closed breaker stays closed: other callers were answered all the time.
        self.probe = None;
        if let State::Open { reason, .. } = &self.state {
            let reason = reason.clone();
            self.open(now_ms, &reason);
        }
        false
    }

    /// An operator takes the tier out of use. It is not even probed then.
    pub fn force_open(&mut self, reason: &str) {
        (self.state, self.probe) = (State::ForcedOpen { reason: reason.into() }, None);
    }

    /// An operator puts the tier back in use. It is used and probed at once, and the first failure opens the breaker.
    pub fn reset(&mut self, now_ms: i64) {
        if matches!(self.state, State::ForcedOpen { .. }) {
            self.state = State::Closed { failures: self.settings.failures.saturating_sub(1).max(1), first_ms: now_ms };
            (self.answered_call, self.probed_ms) = (self.newest_call, i64::MIN);
            self.returns += 1;
        }
    }
}

#[cfg(test)]
#[path = "breaker_tests.rs"]
mod tests;
