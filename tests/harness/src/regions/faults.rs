//! Faults of whole regions, of the witness, and of the links between them.

use std::path::Path;

use rustix::process::Signal;

use super::{Regions, Witness};
use crate::Error;
use crate::error::Doing;

/// The target of a fault. A region's number converts into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    /// All nodes of a region.
    Region(usize),
    /// The witness.
    Witness,
}

impl From<usize> for Site {
    fn from(region: usize) -> Self {
        Self::Region(region)
    }
}

fn require_witness(witness: &mut Option<Witness>) -> Result<&mut Witness, Error> {
    witness.as_mut().ok_or_else(|| Error::new("there is no witness"))
}

fn remove(directory: &Path) -> Result<(), Error> {
    std::fs::remove_dir_all(directory).doing(directory.display())
}

impl Regions {
    /// Kills a site's processes with SIGKILL, and waits until they are gone.
    pub fn kill(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        match site.into() {
            Site::Region(region) => self.regions[region].kill_all(),
            Site::Witness => require_witness(&mut self.witness).map(|witness| witness.process = None),
        }
    }

    /// Stops a site's processes with SIGSTOP.
    pub fn pause(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        self.signal(site, Signal::STOP)
    }

    /// Continues a paused site.
    pub fn resume(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        self.signal(site, Signal::CONT)
    }

    /// Sends a signal to a site's running processes.
    pub fn signal(&mut self, site: impl Into<Site>, signal: Signal) -> Result<(), Error> {
        let Site::Region(region) = site.into() else {
            let process = require_witness(&mut self.witness)?.process.as_mut();
            return process.map_or(Ok(()), |process| process.signal(signal));
        };
        let region = &mut self.regions[region];
        for node in region.ids() {
            if region.is_running(node)? {
                region.signal(node, signal)?;
            }
        }
        Ok(())
    }

    /// Starts a site's stopped processes. Does not wait until they are ready.
    pub fn restart(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        let Site::Region(region) = site.into() else {
            return require_witness(&mut self.witness)?.start(&self.regions[0]);
        };
        let region = &mut self.regions[region];
        for node in region.ids() {
            if !region.is_running(node)? {
                region.restart(node)?;
            }
        }
        Ok(())
    }

    /// Kills a site and deletes its data. After [`Regions::restart`], a region is an empty cluster that follows the others.
    pub fn wipe(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        let site = site.into();
        self.kill(site)?;
        let Site::Region(region) = site else {
            return remove(&require_witness(&mut self.witness)?.data);
        };
        self.nodes(region).iter().try_for_each(|node| remove(&node.data))?;
        self.init_passive(region)
    }

    /// Drops all packets from one site to another. Clients still reach both. Needs [`Regions::start_in_network`].
    pub fn cut_one_way(&mut self, from: impl Into<Site>, to: impl Into<Site>) -> Result<(), Error> {
        for (sender, receiver) in self.slot_pairs(from.into(), to.into())? {
            self.regions[0].network()?.block(sender, receiver)?;
            self.cuts.insert((sender, receiver));
        }
        Ok(())
    }

    /// Undoes [`Regions::cut_one_way`].
    pub fn heal_one_way(&mut self, from: impl Into<Site>, to: impl Into<Site>) -> Result<(), Error> {
        for (sender, receiver) in self.slot_pairs(from.into(), to.into())? {
            self.regions[0].network()?.unblock(sender, receiver)?;
            self.cuts.remove(&(sender, receiver));
        }
        Ok(())
    }

    /// Returns each slot of one site with each slot of another.
    fn slot_pairs(&self, from: Site, to: Site) -> Result<Vec<(u64, u64)>, Error> {
        let network = self.regions[0].network()?;
        let [senders, receivers] = [from, to].map(|site| match site {
            Site::Region(region) => self.regions[region].slots(),
            Site::Witness => vec![network.nodes()],
        });
        let pairs_of = |sender| receivers.iter().map(move |&receiver| (sender, receiver));
        Ok(senders.into_iter().flat_map(pairs_of).collect())
    }

    /// Drops all packets between two sites.
    pub fn cut(&mut self, one: impl Into<Site>, other: impl Into<Site>) -> Result<(), Error> {
        let (one, other) = (one.into(), other.into());
        self.cut_one_way(one, other)?;
        self.cut_one_way(other, one)
    }

    /// Cuts a site off from all other sites.
    pub fn isolate(&mut self, site: impl Into<Site>) -> Result<(), Error> {
        let (site, witness) = (site.into(), self.witness.as_ref().map(|_| Site::Witness));
        let mut others = (0..self.count())
            .map(Site::Region)
            .chain(witness)
            .filter(|other| *other != site);
        others.try_for_each(|other| self.cut(site, other))
    }

    /// Ends all cuts.
    pub fn heal(&mut self) -> Result<(), Error> {
        while let Some((sender, receiver)) = self.cuts.pop_first() {
            self.regions[0].network()?.unblock(sender, receiver)?;
        }
        Ok(())
    }
}
