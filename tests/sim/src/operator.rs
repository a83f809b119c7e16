//! Orders that a simulated operator may give to a cluster that moves between two deployments. Pure.
//!
//! ```text
//! published configuration + wish ─► stand (active, target) ─► file (settings.rs)
//! ```
//! Not here: the times of orders, and their way to the disks (`coordinators/orders.rs`).

use tako_types::config::{Config, Migration, Phase, Published};

use crate::{chance::Chance, layout, scenario::Scenario};

/// An order: the deployments that a configuration file names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stand {
    /// `active_deployment`.
    pub active: String,
    /// `target_deployment`.
    pub target: Option<String>,
}

/// Intention of an operator. The order that follows depends on the published configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Begin a move, or finish it.
    Further,
    /// Give up a move.
    Back,
    /// Take back the last order, so that writes continue to go to both deployments.
    Hold,
    /// Begin the opposite move, even if that is not allowed now. In the middle of a move this moves
    /// only the reads.
    Rash,
}

impl Wish {
    /// Draws an intention.
    pub fn draw(chance: &mut Chance) -> Self {
        use Wish::*;
        *chance.pick(&[Further, Further, Further, Further, Further, Back, Back, Hold, Rash])
    }

    /// Name for counts.
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Self::Further => "order: further",
            Self::Back => "order: back",
            Self::Hold => "order: hold",
            Self::Rash => "order: rash",
        }
    }

    /// The order that follows from this intention while `published` is the newest configuration.
    #[must_use]
    pub fn stand(self, scenario: &Scenario, published: &Published) -> Stand {
        let active = &active(published);
        let Some(migration) = &by_hand(published) else {
            let other = other(scenario, active);
            return match self {
                Self::Back => Stand::alone(active),
                Self::Further | Self::Hold | Self::Rash => Stand::both(active, &other),
            };
        };
        let other = &migration.other;
        match (self, migration.phase) {
            (Self::Rash, Phase::Leave) => Stand::both(active, other),
            (_, Phase::Leave) | (Self::Back, _) => Stand::alone(active),
            (Self::Further, _) => Stand::alone(other),
            (Self::Hold, _) => Stand::both(active, other),
            (Self::Rash, _) => Stand::both(other, active),
        }
    }
}

impl Stand {
    /// The order with which a scenario begins.
    #[must_use]
    pub fn first(scenario: &Scenario) -> Self {
        Self::alone(layout::deployments(scenario)[0].name)
    }

    /// An order with one deployment, so without a move.
    #[must_use]
    pub fn alone(active: &str) -> Self {
        Self { active: active.to_owned(), target: None }
    }

    /// An order with both deployments: the active one and the target.
    #[must_use]
    pub fn both(active: &str, target: &str) -> Self {
        Self { active: active.to_owned(), target: Some(target.to_owned()) }
    }

    /// True if a coordinator may take this order while `published` is in force.
    #[must_use]
    pub fn may_follow(&self, published: &Published) -> bool {
        let active = &active(published);
        match &by_hand(published) {
            None => self.active == *active,
            Some(migration) if migration.phase == Phase::Leave => *self == Self::alone(active),
            Some(migration) => {
                let other = &migration.other;
                let alone = [Self::alone(active), Self::alone(other)];
                let both = [Self::both(active, other), Self::both(other, active)];
                alone.contains(self) || both.contains(self)
            }
        }
    }

    /// The order that ends this one while `published` is in force; `None` if it ends by itself.
    /// `finish` decides if the move is completed or given up.
    #[must_use]
    pub fn to_end(&self, published: &Published, finish: bool) -> Option<Self> {
        if !self.may_follow(published) {
            return Some(Self::alone(&active(published)));
        }
        self.target.as_ref()?;
        // If there is no migration, the order has not been taken yet.
        let migration = by_hand(published)?;
        Some(Self::alone(&if finish { migration.other } else { active(published) }))
    }
}

/// The deployment that is not active.
fn other(scenario: &Scenario, active: &str) -> String {
    let all = layout::deployments(scenario);
    let other = all.iter().find(|deployed| deployed.name != active);
    other.map_or(active, |deployed| deployed.name).to_owned()
}

/// The operator's name of the active deployment.
pub(crate) fn active(published: &Published) -> String {
    published.config.active_deployment().origin().to_owned()
}

/// The migration that the operator has ordered, with the operator's name of the other deployment.
pub(crate) fn by_hand(published: &Published) -> Option<Migration> {
    let migration = published.migration.clone()?;
    let other = published.config.deployments[&migration.other].origin().to_owned();
    (other != active(published)).then_some(Migration { other, ..migration })
}

/// Hash of a configuration without its automatic changes. It equals that of the operator's file.
pub(crate) fn hash_by_hand(config: &Config) -> [u8; 32] {
    let mut file = config.clone();
    file.active = config.active_deployment().origin().to_owned();
    file.target =
        config.target_deployment().map(|it| it.origin().to_owned()).filter(|it| *it != file.active);
    file.deployments.retain(|name, it| it.origin() == name);
    for fleet in file.deployments.values_mut().filter(|it| it.automatic.copies.is_some()) {
        fleet.buckets.clear();
        fleet.automatic.joined.clear();
    }
    if file.cluster.failover_of(None).is_some() {
        file.master_coordinator = None;
    }
    file.sha256()
}
