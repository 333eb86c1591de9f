//! Operator changes during faults: joins, promotions, removals, leadership transfers, compactions and backups.

use std::{error::Error, time::Duration};

use rand::Rng;
use statemachine::NodeId;

use super::{PHASE_TIMEOUT, World, faults::Effect};
use crate::{
    orders::{self, Done, Order},
    schedule::{Amid, Change, Target},
};

/// Delay between attempts.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
/// Maximum delay from the start of a change to its concurrent fault.
const AMID_WITHIN_MS: u64 = 80;

impl World {
    /// Retries one change until it succeeds. It counts as fired only if it succeeds and its concurrent fault fires too.
    pub(super) fn change(&mut self, change: Change, amid: Option<Amid>, lasts: Duration) -> Effect {
        let newcomer = self.topology.newcomer();
        let steps = match change {
            Change::Rebuild { node, others_down } => {
                return self.rebuild(self.present(node), others_down, amid, lasts);
            }
            Change::Join => vec![Order::Invite(newcomer), Order::Join],
            Change::Promote => vec![Order::Promote(newcomer)],
            Change::Remove(node) => vec![Order::Remove(node)],
            Change::Transfer => vec![Order::Transfer],
            Change::Compact => vec![Order::Compact],
            Change::Backup(_) => vec![Order::Backup],
        };
        let subject = match change {
            Change::Join | Change::Promote => Some(newcomer),
            Change::Remove(node) | Change::Rebuild { node, .. } => Some(node),
            Change::Backup(node) => Some(self.present(node)),
            Change::Transfer | Change::Compact => None,
        };
        let mut voters_next = self.voters.clone();
        match change {
            Change::Promote => drop(voters_next.insert(newcomer)),
            Change::Remove(node) => drop(voters_next.remove(&node)),
            _ => {}
        }
        self.voters_next = Some(voters_next.clone());
        let (mut amid, mut felt) = (amid.map(|amid| (amid, lasts)), None);
        let (mut last, mut given) = (None, 0);
        for (number, order) in steps.iter().enumerate() {
            // The concurrent fault hits the last step of the change.
            let mut amid = if number + 1 == steps.len() { amid.take() } else { None };
            let (done, times) = self.retry_order(*order, subject, &mut amid, &mut felt)?;
            given += times;
            let Some(done) = done else {
                return Ok((false, format!("{order:?} did not succeed in {times} attempts")));
            };
            last = Some(done);
        }
        let mut effect = format!("done in {given} orders");
        self.voters = voters_next;
        self.voters_next = None;
        match (change, last) {
            (Change::Remove(node), _) => {
                self.removed.push((node, self.sim.elapsed()));
                let gone = self.until(PHASE_TIMEOUT, |world| world.history.is_removed(node))?;
                effect.push_str(if gone {
                    ", and it stopped"
                } else {
                    ", and it did not stop"
                });
            }
            (Change::Compact, Some(Done::Floor(floor))) => effect = format!("history begins at {floor}"),
            (Change::Backup(_), Some(Done::Backup(taken))) => {
                effect = format!("{} bytes of n{}", taken.bytes.len(), taken.node);
                self.backups.push(taken);
            }
            _ => {}
        }
        let (hit, what) = felt.unwrap_or((true, String::new()));
        if !what.is_empty() {
            effect = format!("{effect}; amid it: {what}");
        }
        Ok((hit, effect))
    }

    /// Repeats an order until it succeeds. Injects the concurrent fault during the first attempt.
    fn retry_order(
        &mut self,
        order: Order,
        subject: Option<NodeId>,
        amid: &mut Option<(Amid, Duration)>,
        felt: &mut Option<(bool, String)>,
    ) -> Result<(Option<Done>, u32), Box<dyn Error>> {
        let (end, mut times) = (self.sim.elapsed() + PHASE_TIMEOUT, 0);
        while self.sim.elapsed() < end {
            let asked = match order {
                Order::Join | Order::Backup => subject,
                Order::Invite(_) | Order::Promote(_) | Order::Remove(_) | Order::Transfer | Order::Compact => {
                    self.until(PHASE_TIMEOUT, |world| world.leader().is_some())?;
                    self.leader()
                }
            };
            let Some(machine) = asked.and_then(|node| self.machine(node)) else {
                break;
            };
            let number = machine.orders.give(order);
            times += 1;
            if let Some((amid, lasts)) = amid.take() {
                let soon = Duration::from_millis(self.rng.random_range(0..AMID_WITHIN_MS));
                self.pass(soon)?;
                *felt = Some(self.amid(amid, subject, lasts)?);
            }
            self.until(orders::WITHIN, |_| machine.orders.is_over(number))?;
            match machine.orders.take(number) {
                Some(Ok(done)) => return Ok((Some(done), times)),
                Some(Err(why)) => self.note(format!("n{}: {order:?}: {why}", machine.id)),
                None => self.note(format!("n{}: {order:?}: no answer", machine.id)),
            }
            self.pass(AGAIN_AFTER)?;
        }
        Ok((None, times))
    }

    /// Injects a fault during a change, and heals it.
    pub(super) fn amid(&mut self, amid: Amid, subject: Option<NodeId>, lasts: Duration) -> Effect {
        let hit = match amid {
            Amid::KillLeader | Amid::CutLeader | Amid::ShortLeader => self.resolve(Target::Leader)?,
            Amid::KillSubject | Amid::CutSubject => subject,
            Amid::PowerLossOfAll => None,
        };
        self.note(format!("amid it: {amid:?} ({hit:?})"));
        let (fired, effect) = match (amid, hit) {
            (Amid::PowerLossOfAll, _) => self.power_loss(self.members(), lasts)?,
            (Amid::KillLeader | Amid::KillSubject, Some(node)) => self.kill(node, lasts)?,
            (Amid::CutLeader | Amid::CutSubject, Some(node)) => self.partition(node, lasts)?,
            (Amid::ShortLeader, Some(node)) => self.short(node, lasts)?,
            (_, None) => (false, "there was no node to hit".to_owned()),
        };
        let whom = hit.map_or_else(String::new, |node| format!(" n{node}"));
        Ok((fired, format!("{}{whom}: {effect}", amid.word())))
    }
}
