//! The file in which a joined node keeps its id: `<var>/join/<slot>/ticket.json`.
//!
//! Several nodes may share a folder. Each locks the slot of its RPC port or, without one, the first free slot.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use tako_journal::{DirLock, Disk, Identity, IdentityError, lock_dir, read_up_to, replace_file};
use tako_node_core::{configuration::newest_kept, node::mark_waking};
use tako_types::{ClusterId, NodeId, config::Published};

use crate::Machine;

const FILE: &str = "ticket.json";
const FILE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) id: Option<NodeId>,
    pub(super) machine: Machine,
    /// The coordinators, if the arguments named only nodes. Those may be gone at the next start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) coordinators: Vec<String>,
    /// The weight that an operator has given it since. It holds until the arguments name another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) claimed_weight: Option<f64>,
}

/// A locked slot; see the module.
pub struct Ticket {
    disk: Arc<dyn Disk>,
    var: PathBuf,
    slot: PathBuf,
    _lock: DirLock,
}

impl Ticket {
    /// Locks a slot below `var`.
    ///
    /// # Errors
    /// The disk's error, or another process has the slot of this port.
    pub fn open(disk: Arc<dyn Disk>, var: &Path, rpc_port: Option<u16>) -> io::Result<Self> {
        let mut number = 0;
        loop {
            number += 1;
            let name = rpc_port.map_or_else(|| format!("{number}"), |port| format!("port-{port}"));
            let slot = var.join("join").join(name);
            match lock_dir(disk.as_ref(), &slot) {
                Ok(_lock) => return Ok(Self { disk, var: var.to_owned(), slot, _lock }),
                Err(IdentityError::Locked { .. }) if rpc_port.is_none() => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    /// The machine at its last start.
    #[must_use]
    pub fn machine(&self) -> Option<Machine> {
        self.saved().map(|saved| saved.machine)
    }

    /// Without a readable file, the machine counts as a new one.
    pub(super) fn saved(&self) -> Option<Saved> {
        self.saved_in(&self.slot)
    }

    fn saved_in(&self, slot: &Path) -> Option<Saved> {
        let bytes = read_up_to(self.disk.as_ref(), &slot.join(FILE), FILE_BYTES_MAX).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    pub(super) fn var(&self) -> &Path {
        &self.var
    }

    pub(super) fn data_of(&self, id: &NodeId) -> PathBuf {
        self.var.join("data").join(id.as_str())
    }

    /// The cluster of the data folder of this id, if there is one.
    pub(super) fn cluster_of(&self, id: &NodeId) -> Option<ClusterId> {
        Some(Identity::load(self.disk.as_ref(), &self.data_of(id)).ok()??.cluster)
    }

    /// The newest configuration that the node of this id has kept.
    pub(super) fn configuration_of(&self, id: &NodeId) -> Option<Published> {
        newest_kept(self.disk.as_ref(), &self.var.join("etc").join(format!("node-{id}")))
    }

    /// The data folders of all slots, with their clusters. This node may get the id of any of them.
    pub(super) fn joined_folders(&self) -> Vec<(PathBuf, ClusterId)> {
        let slots = self.var.join("join");
        let names = self.disk.list(&slots).unwrap_or_default();
        let ids = names.iter().filter_map(|name| self.saved_in(&slots.join(name))?.id);
        ids.filter_map(|id| Some((self.data_of(&id), self.cluster_of(&id)?))).collect()
    }

    /// For a slot without a ticket: the other nodes of this folder, with their RPC ports. An operator who has changed,
    /// added or removed `--rpc-port` may have meant one of them. Nodes without that option find their slots anyway.
    #[must_use]
    pub fn others_by_port(&self) -> Vec<(NodeId, Option<u16>)> {
        if self.saved().is_some() {
            return Vec::new();
        }
        let port_of = |slot: &Path| slot.file_name()?.to_str()?.strip_prefix("port-")?.parse().ok();
        let slots = self.var.join("join");
        let names = self.disk.list(&slots).unwrap_or_default();
        let slots = names.iter().map(|name| slots.join(name));
        let others = slots.filter_map(|slot| Some((self.saved_in(&slot)?.id?, port_of(&slot))));
        others.filter(|(_, port)| *port != port_of(&self.slot)).collect()
    }

    pub(super) fn save(&self, saved: &Saved) -> io::Result<()> {
        if self.saved().as_ref() == Some(saved) {
            return Ok(());
        }
        replace_file(self.disk.as_ref(), &self.slot, FILE, &serde_json::to_vec(saved)?)
    }

    /// Says if the next recovery under this id wakes a sleeping cluster.
    pub(super) fn mark_waking(&self, id: &NodeId, wakes: bool) -> io::Result<()> {
        mark_waking(self.disk.as_ref(), &self.data_of(id), wakes)
    }

    /// Makes the next start under this id begin with a new data folder. Another machine may have had the id in
    /// between, and acknowledgements of an older folder than that one's would not count.
    ///
    /// The old identity stays as `identity.retired`, so that an operator can put the folder together again.
    pub(super) fn retire_folder(&self, id: &NodeId) -> io::Result<()> {
        let data = self.data_of(id);
        if !self.disk.exists(&data.join("identity")) {
            return Ok(());
        }
        let _lock = lock_dir(self.disk.as_ref(), &data).map_err(io::Error::other)?;
        // The node moves a journal without an identity aside.
        self.disk.rename(&data.join("identity"), &data.join("identity.retired"))?;
        self.disk.sync_dir(&data)
    }

    /// Deletes the ticket, and then the journal of a node whose records are all in the store.
    pub(super) fn give_up(&self, id: &NodeId) -> io::Result<()> {
        self.disk.remove(&self.slot.join(FILE))?;
        self.disk.sync_dir(&self.slot)?;
        let data = self.data_of(id);
        self.disk.remove(&data.join("identity"))?;
        let journal = data.join("journal");
        for name in self.disk.list(&journal)? {
            match self.disk.remove(&journal.join(name)) {
                // The journal still runs, and removes or renames its covered files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        Ok(())
    }
}
