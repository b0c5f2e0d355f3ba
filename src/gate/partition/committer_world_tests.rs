//! Whatever fails, kv's chain ends with every batch counted once.

use std::collections::HashSet;

use holdfast_tiers::check_chain;
use proptest::prelude::*;

use super::*;

/// mq and kv as plain data, with the ways they fail.
#[derive(Default)]
struct World {
    mq: Vec<Batch>,
    head: Head,
    chunks: Vec<Chunk>,
    /// The head before each chunk.
    past: Vec<Head>,
    ids: HashSet<Tip>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The write happens, its answer is lost.
    AnswerLost,
    Refused,
    /// kv fails over to a replica that lacks this many of the last chunks.
    WentBack(usize),
    Crash,
}

impl World {
    fn append(&mut self, append: Append) -> Result<(), TierError> {
        assert!(self.ids.insert(append.chunk.id), "chunk id {} was given twice", append.chunk.id);
        check_chain("kv", self.head.tip, append.chunk.previous, append.chunk.id)?;
        self.past.push(self.head.clone());
        self.head.tip = append.chunk.id;
        self.head.offset = append.offset;
        self.head.applied.merge_delta(&append.applied);
        self.chunks.push(append.chunk);
        Ok(())
    }

    fn go_back(&mut self, by: usize) {
        for _ in 0..by {
            self.chunks.pop();
            self.head = self.past.pop().unwrap_or_default();
        }
    }

    fn answer(&mut self, effect: Effect, fault: Fault) -> Option<Input> {
        let failed = matches!(fault, Fault::Refused | Fault::AnswerLost);
        match effect {
            Effect::ReadHead => Some(Input::Head(if failed { Err(unavailable()) } else { Ok(self.head.clone()) })),
            Effect::ReadTip => Some(Input::Tip(if failed { Err(unavailable()) } else { Ok(self.head.tip) })),
            Effect::ReadMq { .. } if failed => Some(Input::Mq(Err(unavailable()))),
            Effect::ReadMq { from } => {
                let batches = (from..).zip(self.mq.iter().skip(from as usize).take(3).cloned()).collect();
                Some(Input::Mq(Ok(MqRead { batches, low: 0, end: self.mq.len() as u64 })))
            }
            Effect::Append(_) if fault == Fault::Refused => Some(Input::Appended(Err(unavailable()))),
            Effect::Append(append) => {
                let result = self.append(append);
                Some(Input::Appended(if failed { Err(unavailable()) } else { result }))
            }
            Effect::Probe { at_ms, .. } => {
                let read = MqRead { batches: vec![], low: 0, end: self.mq.len() as u64 };
                Some(Input::Probed { at_ms, read: if failed { Err(unavailable()) } else { Ok(read) } })
            }
            Effect::RetryAfter { .. } => Some(Input::Retry),
            Effect::AwaitMq { .. }
            | Effect::Committed(_)
            | Effect::Acknowledge(_)
            | Effect::Note(_)
            | Effect::CaughtUp { .. } => None,
        }
    }
}

fn any_fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        6 => Just(Fault::None),
        2 => Just(Fault::AnswerLost),
        2 => Just(Fault::Refused),
        1 => (1usize..4).prop_map(Fault::WentBack),
        1 => Just(Fault::Crash),
    ]
}

/// Batches of two sources in order, some of them more than once, some cut differently.
fn any_log() -> impl Strategy<Value = Vec<Batch>> {
    prop::collection::vec((any::<bool>(), 1u128..5, 0u128..4, 1usize..3), 1..25).prop_map(|steps| {
        let mut ends = [0u128; 2];
        let mut log = Vec::new();
        for (which, rows, back, times) in steps {
            let end = &mut ends[usize::from(which)];
            let from = end.saturating_sub(back);
            *end += rows;
            let source = SourceId::push(if which { "a" } else { "b" }, 1);
            log.extend(std::iter::repeat_n(batch(source, from, *end), times));
        }
        log
    })
}

/// Runs until mq is drained and no faults are left.
fn run(world: &mut World, faults: &[Fault]) -> ChunkCommitter {
    let mut faults = faults.iter().copied();
    let mut epoch = 1;
    let mut committer = ChunkCommitter::new(epoch, LIMITS);
    let mut effects = committer.step(0, Input::Start);
    for now_ms in (0..10_000).map(|step| step * 1_000) {
        let fault = faults.next().unwrap_or(Fault::None);
        match fault {
            Fault::Crash => {
                epoch += 1;
                committer = ChunkCommitter::new(epoch, LIMITS);
                effects = committer.step(now_ms, Input::Start);
            }
            Fault::WentBack(by) => world.go_back(by),
            _ => {}
        }
        let input = effects.into_iter().find_map(|effect| world.answer(effect, fault));
        let Some(input) = input else {
            assert_eq!(*committer.state(), CommitterState::CaughtUp);
            if fault == Fault::None && faults.len() == 0 && world.head.tip == committer.tip() {
                return committer;
            }
            effects = committer.step(now_ms, Input::Heartbeat);
            continue;
        };
        effects = committer.step(now_ms, input);
    }
    panic!("it never came to rest");
}

proptest! {
    #[test]
    fn i2_i3_whatever_fails_every_batch_is_in_the_chain_and_counts_once(
        log in any_log(),
        faults in prop::collection::vec(any_fault(), 0..60),
    ) {
        let mut world = World { mq: log, ..World::default() };
        run(&mut world, &faults);
        // The chain holds exactly what its head says, in order.
        let mut previous = Tip::default();
        let mut counted = Applied::default();
        for chunk in &world.chunks {
            prop_assert_eq!(chunk.previous, previous);
            previous = chunk.id;
            for batch in &chunk.batches {
                prop_assert_ne!(counted.admit(&batch.header.source, batch.header.span), NewPart::None);
                counted.add(&batch.header.source, batch.header.span, 0);
            }
        }
        prop_assert_eq!(previous, world.head.tip);
        let mut all = Applied::default();
        all.add(&SourceId::mq(), Span::new(Position(0), Position(world.head.offset.into())), 0);
        world.mq.iter().for_each(|batch| all.add(&batch.header.source, batch.header.span, 0));
        prop_assert!(counted.covers(&all) && all.covers(&counted), "{counted:?} is not {all:?}");
        prop_assert!(world.head.applied.covers(&all));
        prop_assert!(world.head.offset + LIMITS.skipped_offsets > world.mq.len() as u64);
    }
}
