//! The rules by which one run of a key takes its state from the store, and keeps it there.
//!
//! An unchanged program checks no fencing token, so a run that has lost the key may still upload, at any later time.
//! That does no harm, because each run has a number, and the key's state is its highest piece.
//!
//! In these rules, a *check* asks whether this agent has owned the key without a break since the run began.
//!
//! 1. List. The *source* is the highest piece. The run's number is above all others.
//! 2. Reserve that number, and then check. Every later owner now takes a higher number.
//! 3. Restore the source. Only a key without one starts empty.
//! 4. Before any output leaves, store a piece that names the source. No late piece of an earlier run counts after that.
//! 5. Before output leaves, store the changes so far, and then check. Every later owner now descends from that piece.
//! 6. Such a piece is *final*, and the next one says so in its name. Objects are deleted only below a final index.
//!
//! The [gate](crate::gate) makes the check of rule 5, and [`prune`](crate::prune) follows rule 6.

use std::sync::Arc;

use statemachine_rules::is_planted;

use crate::{
    Error, KeyName, Result, Store,
    history::{Chain, Pieces},
    layout::{Kind, NUMBER_MAX, PieceName, Place, Reservation, in_key},
    legacy, off_runtime,
    outgoing::Outgoing,
    tree::Tree,
};

/// S3 refuses a clock that is further off.
const CLOCKS_DIFFER_MS_MAX: u64 = 15 * 60_000;

/// Returns true while no other run of the key can have begun since this one did.
pub type Claim = Arc<dyn Fn() -> bool + Send + Sync>;

pub(crate) struct Run {
    pub store: Store,
    pub key: KeyName,
    pub claim: Claim,
    /// Returns true while the key's next owner waits for this run's end, although the claim has ended.
    pub is_awaited: Claim,
    /// The pieces that a restore of the last stored one reads.
    pub chain: Chain,
    /// True once a piece of this run has had a content.
    pub has_written: bool,
    reservation: Reservation,
    tip: Tip,
    /// A piece that may or may not have arrived. Nothing else can follow it, so it is sent until it has.
    pending: Option<(PieceName, Outgoing)>,
}

/// The end of a run's pieces, from which the next one gets its name.
#[derive(Clone, Copy)]
pub(crate) struct Tip {
    next: Place,
    /// The last stored piece, or else the source.
    head: Option<PieceName>,
    is_head_final: bool,
}

impl Tip {
    pub fn name(self, kind: Kind, now_ms: u64) -> PieceName {
        // Each piece needs a moment of its own, although the clocks of two machines differ a little.
        let earliest = self.head.map(|head| head.time_ms + 1);
        let earliest = earliest.filter(|earliest| *earliest <= now_ms + CLOCKS_DIFFER_MS_MAX);
        PieceName {
            place: self.next,
            time_ms: now_ms.max(earliest.unwrap_or(0)),
            kind,
            before: self.head.map(|head| head.place),
            is_before_final: self.is_head_final,
        }
    }

    /// Returns true if the key has no state: it is new, or was deleted.
    fn is_blank(self) -> bool {
        self.head.is_none_or(|head| head.kind == Kind::Deletion)
    }

    /// Returns the kind of the piece that a snapshot needs, if any.
    pub fn kind_for(self, has_changes: bool) -> Option<Kind> {
        match self.head {
            // A deletion's pieces expire, so nothing may depend on them.
            Some(head) if has_changes && head.kind == Kind::Deletion => Some(Kind::Index),
            _ if has_changes => Some(Kind::Change),
            // Any client can name a key, and one that has stored nothing must leave nothing behind.
            _ if self.is_blank() || self.next.number > 0 || is_planted("no-pin") => None,
            _ => Some(Kind::Pin),
        }
    }
}

impl Run {
    /// Follows rule 2, after `pieces` has followed rule 1.
    pub async fn begin(store: &Store, key: &KeyName, claim: &Claim, pieces: &Pieces) -> Result<Self> {
        // With the clock in it, no number returns after a key's objects have been deleted.
        let mut run = (pieces.highest_run + 1).max(store.now_ms() / 1_000);
        if is_planted("same-number") {
            run = pieces.highest_run.max(1);
        }
        if run > NUMBER_MAX {
            return Err(Error::damaged("a run has taken the last number", None));
        }

        let nonce = rand::random();
        let reservation = Reservation { run, nonce };
        store.write(&in_key(key, reservation), "").await?;
        if !claim() && !is_planted("no-check-after-reserving") {
            return Err(Error::claim_ended());
        }

        Ok(Self {
            store: store.clone(),
            key: key.clone(),
            claim: Arc::clone(claim),
            is_awaited: Arc::new(|| false),
            chain: Chain::default(),
            has_written: false,
            reservation,
            tip: Tip {
                next: Place { run, number: 0 },
                head: pieces.head,
                is_head_final: false,
            },
            pending: None,
        })
    }

    /// Call it only while no piece is pending.
    pub fn tip(&self) -> Tip {
        assert!(self.pending.is_none(), "a piece would get the place of a pending one");
        self.tip
    }

    /// Returns the piece that has the run's state, unless another may have arrived.
    pub fn head(&self) -> Option<PieceName> {
        if self.pending.is_some() { None } else { self.tip.head }
    }

    pub fn has_stored(&self) -> bool {
        self.tip.next.number > 0
    }

    /// Makes a piece from the [tip](Self::tip) the pending one.
    pub fn push(&mut self, name: PieceName, piece: Outgoing) {
        assert_eq!(name.place, self.tip().next);
        self.pending = Some((name, piece));
    }

    /// Returns once the pending piece is stored. Returns false if there was none.
    pub async fn flush(&mut self, on_progress: &(dyn Fn() + Sync)) -> Result<bool> {
        let Some((name, piece)) = &mut self.pending else {
            return Ok(false);
        };
        if self.tip.is_blank() && name.place.number == 0 {
            // An agent of 0.5.0 knows nothing of pieces, and may have served the key if this run has lost it.
            legacy::refuse_old_agents(&self.store, &self.key).await?;
            if !(self.claim)() && !(self.is_awaited)() {
                return Err(Error::claim_ended());
            }
        }

        let had_claim = is_planted("check-before-compacting") && (self.claim)();
        piece.upload(&self.store, on_progress).await?;
        let is_final = (self.claim)() || had_claim || is_planted("delete-without-check");

        self.chain.add(name.kind, piece.object_bytes(), piece.data_bytes);
        self.has_written |= name.kind != Kind::Pin;
        self.tip = Tip {
            next: Place {
                number: name.place.number + 1,
                ..name.place
            },
            head: Some(*name),
            is_head_final: is_final,
        };
        self.pending = None;
        Ok(true)
    }

    /// Stores a piece that has no new data, and gives the tree back.
    pub async fn store_state(&mut self, kind: Kind, mut tree: Tree) -> Result<Tree> {
        let key = self.key.clone();
        let name = self.tip().name(kind, self.store.now_ms());
        let (piece, tree) = off_runtime(move || (Outgoing::piece(&key, name, &mut tree, None), tree)).await;

        self.push(name, piece);
        self.flush(&|| {}).await?;
        Ok(tree)
    }

    /// Fails unless the last stored piece is one of this run, and is final.
    pub fn check_final(&self) -> Result<()> {
        if !self.tip.is_head_final {
            return Err(Error::claim_ended());
        }
        Ok(())
    }

    /// Deletes the reservation of a run that has sent no piece. If that fails, an empty object stays.
    pub async fn leave_no_trace(&self) {
        if !self.has_stored() && self.pending.is_none() {
            self.store.delete(vec![in_key(&self.key, self.reservation)]).await.ok();
        }
    }
}
