//! What a member of a group knows of itself where the coordinator assigns (KIP-848, KIP-1071): its epoch, what it was given
//! and what it has not given up, and until when nobody else may have that.
//!
//! What it owns, and until when it may not be given away, goes into [`crate::ownership`].

use std::collections::BTreeSet;

use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_types::ErrorCode;

use crate::durability::Tick;
use crate::history::Moment;
use crate::link::Link;
use crate::ownership::{Holder, Owned};
use crate::sometimes::Sometimes;
use crate::world::World;

pub struct Membership {
    world: World,
    group: String,
    pub instance_id: Option<String>,
    /// The member makes it; one that dies makes another.
    pub id: String,
    /// 0 while it has not joined.
    pub epoch: i32,
    /// What the coordinator last gave it.
    assigned: BTreeSet<Owned>,
    /// What it has not given up; more than is assigned while it has to give up some.
    owned: BTreeSet<Owned>,
    contact: Contact,
}

/// What a member knows of the coordinator's view of it.
#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    /// When the last request that was answered well was sent.
    heard_ms: u64,
    /// Until then it may take its time to give up partitions.
    revoke_by_ms: Option<u64>,
    heard: Tick,
    /// When it last said all, of a member that has given up partitions since it joined.
    gave_up: Option<Tick>,
    /// The next heartbeat has to say all: something is new, or an answer was lost.
    must_say_all: bool,
    /// The coordinator may be ahead.
    is_lost: bool,
}

impl Membership {
    pub fn new(world: World, group: &str, instance_id: Option<String>) -> Self {
        Self {
            world,
            group: group.to_owned(),
            instance_id,
            id: String::new(),
            epoch: 0,
            assigned: BTreeSet::new(),
            owned: BTreeSet::new(),
            contact: Contact::default(),
        }
    }

    pub fn owned(&self) -> &BTreeSet<Owned> {
        &self.owned
    }

    pub fn holder(&self) -> Holder {
        Holder::of(&self.group, self.instance_id.as_deref(), &self.id)
    }

    pub fn must_say_all(&self) -> bool {
        self.contact.must_say_all
    }

    pub fn say_all(&mut self) {
        self.contact.must_say_all = true;
    }

    /// When the coordinator last answered well.
    pub fn heard(&self) -> Tick {
        self.contact.heard
    }

    /// It owns nothing any more, and has to join, under a new id if it has none.
    pub fn begin(&mut self, random: &SimRandom) {
        if self.id.is_empty() {
            self.id = random.uuid().to_string();
        }
        self.forget();
    }

    /// It owns nothing any more, and has to join.
    pub fn forget(&mut self) {
        self.world.ownership.drops_all(&self.holder());
        self.epoch = 0;
        self.assigned.clear();
        self.owned.clear();
        self.contact = Contact {
            must_say_all: true,
            ..Contact::default()
        };
    }

    /// Before a heartbeat: it gives up now what it has to, or takes its time.
    pub fn give_up(&mut self, random: &SimRandom) {
        if self.owned != self.assigned && random.one_in(2) {
            self.owned.clone_from(&self.assigned);
            self.contact.must_say_all = true;
            self.contact.gave_up = Some(self.world.moment().tick);
        }
        self.world.ownership.keeps(&self.holder(), &self.owned);
    }

    /// It is about to leave, or to go away for a while: then it keeps what it need not give up.
    pub fn leave(&self, is_for_a_while: bool) {
        match is_for_a_while && !self.contact.is_lost {
            true => self.world.ownership.keeps(&self.holder(), &self.assigned),
            false => self.world.ownership.drops_all(&self.holder()),
        }
    }

    /// A heartbeat was not answered, or with an error that passes.
    pub fn lose_track(&mut self) {
        (self.contact.is_lost, self.contact.must_say_all) = (true, true);
    }

    /// The coordinator knows the member, and may have given it something else. `said_all` tells whether it heard what the
    /// member owns.
    pub fn take(&mut self, epoch: i32, given: Option<BTreeSet<Owned>>, sent: Moment, said_all: bool, link: &Link) {
        if said_all && let Some(gave_up) = &mut self.contact.gave_up {
            *gave_up = sent.tick;
        }
        let (world, holder) = (self.world.clone(), self.holder());
        let before = self.contact;
        let is_remembered = world.moment().still_holds(before.heard);
        if self.epoch > 0 && epoch < self.epoch && is_remembered {
            let message = format!("{holder:?} was at epoch {}, and then at {epoch}", self.epoch);
            world.verdict.violate("groups", message);
        }
        self.epoch = epoch;
        self.contact = Contact {
            heard_ms: sent.ms,
            heard: sent.tick,
            must_say_all: false,
            is_lost: false,
            ..before
        };
        let is_told = given.is_some();
        if let Some(given) = given {
            self.contact.must_say_all = given != self.assigned;
            self.assigned = given;
            self.owned.extend(&self.assigned);
        }
        let has_to_revoke = self.owned != self.assigned;
        if has_to_revoke {
            world.counters.hit(Sometimes::ToldToRevoke);
        }
        // The time may have begun with a heartbeat whose answer was lost, also to a coordinator that started since.
        let begun_ms = if is_remembered || before.is_lost {
            before.heard_ms
        } else {
            sent.ms
        };
        let revoke_by_ms = before.revoke_by_ms.unwrap_or(begun_ms + REBALANCE_TIMEOUT_MS);
        self.contact.revoke_by_ms = has_to_revoke.then_some(revoke_by_ms);
        let safe_until_ms = match link.has_former_coordinator(&holder.group, &world.history) {
            true => 0,
            false => self.safe_until_ms(),
        };
        let now = world.moment();
        if is_told {
            let wrong = world
                .ownership
                .told(now, sent, &holder, self.epoch, &self.assigned, safe_until_ms);
            world.verdict.judge_groups(wrong);
        } else {
            world.ownership.seen(now, &holder, safe_until_ms);
        }
    }

    /// Before this the coordinator may not take the member for gone.
    fn safe_until_ms(&self) -> u64 {
        let session_ms = self.world.swarm.session_timeout_ms.min(REBALANCE_TIMEOUT_MS);
        let until_ms = self.contact.heard_ms + session_ms;
        until_ms.min(self.contact.revoke_by_ms.unwrap_or(u64::MAX))
    }

    /// Whether the coordinator must know the member as it knows itself.
    pub fn is_sure(&self) -> bool {
        let now = self.world.moment();
        let contact = &self.contact;
        let is_recent = now.ms < self.safe_until_ms() && now.still_holds(contact.heard);
        // A power loss may have taken the record that it gave up partitions. A member that heard nothing of the loss does
        // not say so again, as no client does, and its time for giving them up ends.
        let is_given_up_known = contact.gave_up.is_none_or(|then| now.still_holds(then));
        self.epoch > 0 && is_recent && is_given_up_known && !contact.is_lost
    }

    pub fn is_fenced(&mut self, code: ErrorCode) {
        if self.is_sure() {
            let message = format!(
                "{:?} in epoch {} was sent away for no reason: {code}",
                self.holder(),
                self.epoch
            );
            self.world.verdict.violate("groups", message);
        }
        self.world.counters.hit(Sometimes::ConsumerFenced);
        self.forget();
    }
}

/// The member is none any more, if it was. A group without members may be forgotten by a power loss.
pub fn ends_membership(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::FENCED_INSTANCE_ID
            | ErrorCode::GROUP_ID_NOT_FOUND
    )
}

pub const REBALANCE_TIMEOUT_MS: u64 = 3000;
/// Member epochs of one who leaves, and of a static member that means to come back.
pub const GONE: i32 = -1;
pub const AWAY: i32 = -2;
