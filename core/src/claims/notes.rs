//! The extensible part of a claim, and its encoding as a sorted list of numbers. This is a wire format.
//!
//! Stored claims of every format have this list, and a node relays the numbers that it does not know. To add a note,
//! give it a field and either the next entry of [`FLAGS`] or an unused [`Block`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::plan::{Content, FLEET_BITS, GENERATION_BITS, Plan, TAG_BITS};
use super::{LeaseStores, Load, PauseStamp};
use crate::hash::mix;

const UNCLEAN: Block = Block { base: 0, bits: 16 };
/// An index into [`FLAGS`].
const FLAG: Block = Block { base: 1 << 16, bits: 16 };
/// A position in the comma-separated names of the lease stores, followed by the byte at that position.
const STORE_NAME: Block = Block { base: 1 << 17, bits: 16 };
const QUERY: Block = Block { base: 1 << 18, bits: 18 };
const ANSWER: Block = Block { base: 1 << 19, bits: 18 };
/// The message port, or 0. A participant without this number reports no [`Figures`].
const PORT: Block = Block { base: 1 << 20, bits: 16 };
const REACHED: Block = Block { base: 1 << 21, bits: 21 };
const UNREACHED: Block = Block { base: 1 << 22, bits: 21 };
/// The two halves of a [`PauseStamp`]. A half that is 0 is left out.
const PAUSE_HIGH: Block = Block { base: 1 << 23, bits: PauseStamp::BITS / 2 };
const PAUSE_LOW: Block = Block { base: 1 << 24, bits: PauseStamp::BITS / 2 };
/// A participant without this number carries no [`Plan`].
const PLAN_GENERATION: Block = Block { base: 1 << 25, bits: GENERATION_BITS };
const PLAN_FLEET: Block = Block { base: 1 << 26, bits: FLEET_BITS };
/// A shard, followed by a loan's tag.
const LENT: Block = Block { base: 1 << 27, bits: 27 };
/// A shard, followed by its [`Load`] in the plan.
const PLAN_LOAD: Block = Block { base: 1 << 28, bits: 28 };
/// A shard, followed by its measured [`Load`].
const LOAD: Block = Block { base: 1 << 29, bits: 28 };
/// A shard, followed by a loan's tag, and a bit that is set if the loan is returned.
const BORROWED: Block = Block { base: 3 << 28, bits: 28 };
/// A shard, followed by an instance's tag of [`TAG_BITS`] bits.
const PLAN_EXCEPTION: Block = Block { base: 1 << 30, bits: 30 };
/// A shard, followed by the leading [`RATE_BITS`] bits of an unsigned `f32`.
const RATE: Block = Block { base: 1 << 31, bits: 31 };

pub(crate) const LOAN_TAG_BITS: u32 = 15;
const RATE_BITS: u32 = 17;
const DROPPED_RATE_BITS: u32 = 31 - RATE_BITS;

/// The flags in the order of their numbers. Only append to this list.
const FLAGS: &[fn(&mut Notes) -> &mut bool] = &[
    |notes| &mut notes.unused[0],
    |notes| &mut notes.recovering,
    |notes| &mut notes.failing,
    |notes| &mut notes.joining,
    |notes| &mut notes.unused[1],
    |notes| &mut notes.wrong_store,
    |notes| &mut notes.stores.in_second,
    |notes| &mut notes.stores.searching,
    |notes| &mut notes.stores.moving,
    |notes| &mut notes.stores.twin,
    |notes| &mut notes.isolated,
    |notes| &mut notes.port.probes,
    |notes| &mut notes.port.blocked,
    |notes| &mut notes.port.pins,
    |notes| &mut notes.unused[2],
    |notes| &mut notes.leaving,
    |notes| &mut notes.catching_up,
    |notes| &mut notes.caught_up,
    |notes| &mut notes.balance.enabled,
    |notes| &mut notes.minority,
];

/// Facts about a participant. A field that the numbers lack, as in an old stored claim, has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u32>", into = "Vec<u32>")]
pub(crate) struct Notes {
    /// The shards that ended on the participant without an orderly stop.
    pub(crate) unclean: BTreeSet<u32>,
    /// Flags without a meaning, which stored claims and peers of 0.2.0 have.
    pub(crate) unused: [bool; 3],
    /// The participant's previous process crashed a short time ago.
    pub(crate) recovering: bool,
    /// The participant's latest attempts to load shards have all failed.
    pub(crate) failing: bool,
    /// The participant does not know yet whether it shares its peers' lease store.
    pub(crate) joining: bool,
    /// The participant refuses to join, because its lease store does not hold the current table.
    pub(crate) wrong_store: bool,
    /// The participant has a message port and is leaving, as opposed to being drained.
    pub(crate) leaving: bool,
    /// The participant is in its first catch-up on values. It accepts shards if no peer that has `caught_up` does.
    pub(crate) catching_up: bool,
    /// The participant has finished that catch-up. Before it leaves, it waits for a peer that is `catching_up`.
    pub(crate) caught_up: bool,
    pub(crate) stores: LeaseStores,
    /// The [`query_id`]s of the renewals that the participant requests from its witnesses.
    pub(crate) queries: BTreeSet<u32>,
    /// The queries that the participant has answered.
    pub(crate) answers: BTreeSet<u32>,
    /// The participant has lately been out of contact with the majority, which may run the same shards.
    pub(crate) isolated: bool,
    /// The participant has no leases, and runs no shards because it sees a minority of its last stable membership.
    pub(crate) minority: bool,
    pub(crate) port: PortNotes,
    pub(crate) balance: BalanceNotes,
    pub(crate) loans: LoanNotes,
    pub(crate) figures: Option<Figures>,
    /// The received numbers, if the fields do not reproduce them. A newer node's claim must be relayed unchanged.
    pub(crate) verbatim: Option<Vec<u32>>,
}

/// A participant's part in checking the message ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PortNotes {
    /// The participant has a message port, and publishes and respects the fields below.
    pub(crate) probes: bool,
    /// States cannot travel to the participant, or not from it.
    pub(crate) blocked: bool,
    /// The participant keeps its running shards, whatever the placement.
    pub(crate) pins: bool,
    /// The [`process_tag`]s of the peers whose last probe succeeded.
    pub(crate) reached: BTreeSet<u32>,
    /// The tags of the peers whose last probe failed.
    pub(crate) unreached: BTreeSet<u32>,
}

/// A participant's part in placing shards by load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BalanceNotes {
    /// The participant reports loads, and follows the plan if all others do.
    pub(crate) enabled: bool,
    pub(crate) pause: PauseStamp,
    pub(crate) plan: Option<Arc<Plan>>,
}

/// The states that a participant lends and borrows in moves for load, by shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LoanNotes {
    /// The tag of each loan.
    pub(crate) lent: BTreeMap<u32, u32>,
    pub(crate) borrowed: BTreeMap<u32, Borrowed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Borrowed {
    pub(crate) tag: u32,
    /// Whether the run has ended without using the state.
    pub(crate) is_returned: bool,
}

/// Values that travel with every claim. A change of them never causes a publication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Figures {
    pub(crate) message_port: Option<u16>,
    /// The encoded rates of the shards that have requests.
    rates: BTreeMap<u32, u32>,
    pub(crate) loads: BTreeMap<u32, Load>,
}

impl Figures {
    /// Creates figures from the message port and each shard's requests per minute.
    pub(crate) fn new(message_port: Option<u16>, rates: impl Iterator<Item = (u32, u64)>) -> Self {
        let encode = |(shard, rate): (u32, u64)| (shard, (rate as f32).to_bits() >> DROPPED_RATE_BITS);
        Self { message_port, rates: rates.filter(|(_, rate)| *rate > 0).map(encode).collect(), loads: BTreeMap::new() }
    }

    /// Returns a shard's requests per minute, to within 0.2 %.
    pub(crate) fn rate(&self, shard: u32) -> u64 {
        self.rates.get(&shard).map_or(0, |bits| f32::from_bits(bits << DROPPED_RATE_BITS) as u64)
    }
}

/// Identifies a joining process's request for a renewal of a session.
pub(crate) fn query_id(incarnation: u64, session: u64) -> u32 {
    mix(incarnation ^ mix(session)) as u32 % (1 << QUERY.bits)
}

/// Shortens an incarnation, so that it fits into a note.
pub(crate) const fn process_tag(incarnation: u64) -> u32 {
    incarnation as u32 % (1 << REACHED.bits)
}

/// The range of numbers that carries one field. Each number is `base` plus a value of at most `bits` bits.
#[derive(Clone, Copy)]
struct Block {
    base: u32,
    bits: u32,
}

impl Block {
    fn read(self, numbers: &[u32]) -> impl Iterator<Item = u32> {
        numbers.iter().filter_map(move |number| number.checked_sub(self.base).filter(|value| value >> self.bits == 0))
    }

    fn write(self, numbers: &mut Vec<u32>, values: impl IntoIterator<Item = u32>) {
        numbers.extend(values.into_iter().map(|value| self.base + value));
    }

    /// Reads pairs of a shard and a value of `bits` bits.
    fn read_by_shard(self, numbers: &[u32], bits: u32) -> impl Iterator<Item = (u32, u32)> {
        self.read(numbers).map(move |pair| (pair >> bits, pair % (1 << bits)))
    }

    fn write_by_shard(self, numbers: &mut Vec<u32>, bits: u32, values: &BTreeMap<u32, u32>) {
        self.write(numbers, values.iter().map(|(shard, value)| (shard << bits) | value));
    }

    fn read_loads(self, numbers: &[u32]) -> BTreeMap<u32, Load> {
        self.read_by_shard(numbers, u16::BITS).map(|(shard, load)| (shard, Load(load as u16))).collect()
    }

    fn write_loads(self, numbers: &mut Vec<u32>, loads: &BTreeMap<u32, Load>) {
        self.write(numbers, loads.iter().map(|(shard, load)| (shard << u16::BITS) | u32::from(load.0)));
    }
}

fn read_pause(numbers: &[u32]) -> PauseStamp {
    let half = |block: Block| u64::from(block.read(numbers).next().unwrap_or(0));
    PauseStamp((half(PAUSE_HIGH) << PAUSE_LOW.bits) | half(PAUSE_LOW))
}

fn write_pause(numbers: &mut Vec<u32>, PauseStamp(stamp): PauseStamp) {
    let unless_zero = |half: u64| (half > 0).then_some(half as u32);
    PAUSE_HIGH.write(numbers, unless_zero(stamp >> PAUSE_LOW.bits));
    PAUSE_LOW.write(numbers, unless_zero(stamp % (1 << PAUSE_LOW.bits)));
}

fn read_plan(numbers: &[u32]) -> Option<Plan> {
    Some(Plan::from(Content {
        generation: PLAN_GENERATION.read(numbers).next()?,
        fleet: PLAN_FLEET.read(numbers).next()?,
        exceptions: PLAN_EXCEPTION.read_by_shard(numbers, TAG_BITS).collect(),
        loads: PLAN_LOAD.read_loads(numbers),
    }))
}

fn write_plan(numbers: &mut Vec<u32>, plan: &Content) {
    PLAN_GENERATION.write(numbers, [plan.generation]);
    PLAN_FLEET.write(numbers, [plan.fleet]);
    PLAN_EXCEPTION.write_by_shard(numbers, TAG_BITS, &plan.exceptions);
    PLAN_LOAD.write_loads(numbers, &plan.loads);
}

fn read_loans(numbers: &[u32]) -> LoanNotes {
    let decode = |(shard, value): (u32, u32)| (shard, Borrowed { tag: value / 2, is_returned: value % 2 == 1 });
    LoanNotes {
        lent: LENT.read_by_shard(numbers, LOAN_TAG_BITS).collect(),
        borrowed: BORROWED.read_by_shard(numbers, LOAN_TAG_BITS + 1).map(decode).collect(),
    }
}

fn write_loans(numbers: &mut Vec<u32>, loans: &LoanNotes) {
    let borrowed = loans.borrowed.iter().map(|(shard, note)| (*shard, 2 * note.tag + u32::from(note.is_returned)));
    LENT.write_by_shard(numbers, LOAN_TAG_BITS, &loans.lent);
    BORROWED.write_by_shard(numbers, LOAN_TAG_BITS + 1, &borrowed.collect());
}

impl From<Vec<u32>> for Notes {
    fn from(numbers: Vec<u32>) -> Self {
        let figures = |port: u32| Figures {
            message_port: (port != 0).then_some(port as u16),
            rates: RATE.read_by_shard(&numbers, RATE_BITS).collect(),
            loads: LOAD.read_loads(&numbers),
        };
        let mut notes = Self {
            unclean: UNCLEAN.read(&numbers).collect(),
            queries: QUERY.read(&numbers).collect(),
            answers: ANSWER.read(&numbers).collect(),
            loans: read_loans(&numbers),
            figures: PORT.read(&numbers).next().map(figures),
            ..Self::default()
        };
        notes.port.reached = REACHED.read(&numbers).collect();
        notes.port.unreached = UNREACHED.read(&numbers).collect();
        notes.balance.pause = read_pause(&numbers);
        notes.balance.plan = read_plan(&numbers).map(Arc::new);
        for flag in FLAG.read(&numbers).filter_map(|index| FLAGS.get(index as usize)) {
            *flag(&mut notes) = true;
        }
        let names: String = STORE_NAME.read(&numbers).map(|value| char::from(value as u8)).collect();
        notes.stores.names = names.split_terminator(',').take(2).map(str::to_owned).collect();

        if Vec::<u32>::from(notes.clone()) != numbers {
            notes.verbatim = Some(numbers);
        }
        notes
    }
}

impl From<Notes> for Vec<u32> {
    fn from(mut notes: Notes) -> Self {
        if let Some(numbers) = notes.verbatim.take() {
            return numbers;
        }

        let mut numbers = Self::new();
        FLAG.write(&mut numbers, (0..).zip(FLAGS).filter(|(_, flag)| *flag(&mut notes)).map(|(index, _)| index));
        let names = (0..=u8::MAX).zip(notes.stores.names.join(",").into_bytes());
        STORE_NAME.write(&mut numbers, names.map(|(at, byte)| (u32::from(at) << 8) | u32::from(byte)));
        UNCLEAN.write(&mut numbers, notes.unclean);
        QUERY.write(&mut numbers, notes.queries);
        ANSWER.write(&mut numbers, notes.answers);
        REACHED.write(&mut numbers, notes.port.reached);
        UNREACHED.write(&mut numbers, notes.port.unreached);
        write_loans(&mut numbers, &notes.loans);
        write_pause(&mut numbers, notes.balance.pause);
        if let Some(plan) = notes.balance.plan {
            write_plan(&mut numbers, plan.content());
        }
        if let Some(figures) = notes.figures {
            PORT.write(&mut numbers, [u32::from(figures.message_port.unwrap_or(0))]);
            RATE.write_by_shard(&mut numbers, RATE_BITS, &figures.rates);
            LOAD.write_loads(&mut numbers, &figures.loads);
        }
        numbers.sort_unstable();
        numbers
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::claims::{MAX_BALANCED_SHARDS, MAX_SHARDS};

    #[track_caller]
    fn assert_numbers(numbers: &[u32], set: impl FnOnce(&mut Notes)) {
        let mut notes = Notes::default();
        set(&mut notes);
        assert_eq!(Notes::from(numbers.to_vec()), notes);
        assert_eq!(Vec::<u32>::from(notes), numbers);
    }

    #[test]
    fn each_field_has_its_released_numbers() {
        assert_numbers(&[3, 16_383], |notes| notes.unclean = [3, MAX_SHARDS - 1].into());
        assert_numbers(&[0x1_0000], |notes| notes.unused[0] = true);
        assert_numbers(&[0x1_0001], |notes| notes.recovering = true);
        assert_numbers(&[0x1_0002], |notes| notes.failing = true);
        assert_numbers(&[0x1_0003], |notes| notes.joining = true);
        assert_numbers(&[0x1_0004], |notes| notes.unused[1] = true);
        assert_numbers(&[0x1_0005], |notes| notes.wrong_store = true);
        assert_numbers(&[0x1_0006], |notes| notes.stores.in_second = true);
        assert_numbers(&[0x1_0007], |notes| notes.stores.searching = true);
        assert_numbers(&[0x1_0008], |notes| notes.stores.moving = true);
        assert_numbers(&[0x1_0009], |notes| notes.stores.twin = true);
        assert_numbers(&[0x1_0013], |notes| notes.minority = true);
        assert_numbers(&[0x2_0061, 0x2_012c, 0x2_0262], |notes| notes.stores.names = vec!["a".into(), "b".into()]);
        assert_numbers(&[0x4_0007], |notes| notes.queries = [7].into());
        assert_numbers(&[0x8_0007], |notes| notes.answers = [7].into());
        assert_numbers(&[0x10_0000], |notes| notes.figures = Some(Figures::default()));
        let figures = Figures::new(Some(80), [(1, 0), (2, 1)].into_iter());
        assert_numbers(&[0x10_0050, 0x8004_fe00], |notes| notes.figures = Some(figures));
    }

    #[test]
    fn the_notes_of_balancing_have_pinned_numbers() {
        let last = MAX_BALANCED_SHARDS - 1;
        let loads = BTreeMap::from([(last, Load::new(2048))]);
        assert_numbers(&[0x1_0012], |notes| notes.balance.enabled = true);
        assert_numbers(&[0x80_0002, 0x100_0003], |notes| notes.balance.pause = PauseStamp((2 << 23) + 3));
        assert_numbers(&[0xfff_8005], |notes| notes.loans.lent = [(last, 5)].into());
        let returned = Borrowed { tag: 5, is_returned: true };
        assert_numbers(&[0x3fff_000b], |notes| notes.loans.borrowed = [(last, returned)].into());
        let figures = Figures { loads: loads.clone(), ..Figures::default() };
        assert_numbers(&[0x10_0000, 0x2fff_0a00], |notes| notes.figures = Some(figures));
        let plan = Plan::from(Content { generation: 5, fleet: 6, exceptions: [(last, 7)].into(), loads });
        assert_numbers(&[0x200_0005, 0x400_0006, 0x1fff_0a00, 0x7ffc_0007], |notes| {
            notes.balance.plan = Some(plan.into());
        });
    }

    #[test]
    fn rates_survive_the_encoding() {
        let figures = Figures::new(None, [(0, 1), (1, 0), (2, 600), (MAX_SHARDS - 1, 1 << 40)].into_iter());
        let numbers = Vec::<u32>::from(Notes { figures: Some(figures), ..Notes::default() });
        let figures = Notes::from(numbers).figures.unwrap();
        assert_eq!([0, 1, 2, 3, MAX_SHARDS - 1].map(|shard| figures.rate(shard)), [1, 0, 600, 0, 1 << 40]);
    }

    #[test]
    fn unknown_and_malformed_numbers_are_relayed_unchanged() {
        let mut rng = StdRng::seed_from_u64(0);
        for length in 0..200 {
            let numbers: Vec<u32> = (0..length).map(|_| rng.random::<u32>() >> rng.random_range(0..20_u32)).collect();
            assert_eq!(Vec::<u32>::from(Notes::from(numbers.clone())), numbers);
        }
    }
}
