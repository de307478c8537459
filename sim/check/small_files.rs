//! A small file that is overwritten, or renamed before it is synced, may be torn after a power cut. That is a
//! fault whether or not the power is cut (`FilesReplacedAtomically`).

use ottla_base::env::probe::Event;
use ottla_sim_invariants::Invariant::FilesReplacedAtomically;
use ottla_sim_invariants::Violation;
use ottla_sim_world::world::World;

/// The disk notes such files. It is asked whenever a log becomes durable further.
pub fn observe(world: &World, node: usize, event: &Event) {
    if let Event::Durable { .. } = event
        && let Some(file) = world.disk(node).unsafe_replacement()
    {
        let evidence = format!("{}: {}", world.name(node), file.display());
        Violation::new(FilesReplacedAtomically, evidence).raise();
    }
}
