//! The store loses the point that a restore would take. The restore must not silently go on with an older one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_server::restore::choice::{Points, Reporter, Selector, Wanted};
use ottla_sim_check::objects::format::Catalog;
use ottla_sim_check::objects::{Key, StoreReader};
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;
use ottla_sim_plan::store::STORE_URL;
use ottla_sim_world::prng::Prng;
use ottla_storage::remote::format::point_key;
use ottla_storage::remote::point::PointId;

use super::{SecondCluster, inconsistent};
use crate::broker::source;

/// Returns whether there was a point to lose.
pub(super) async fn check(cluster: &SecondCluster, prng: &mut Prng) -> Result<bool, Violation> {
    let store = &cluster.world.store;
    let at = cluster.chosen.get().map(|point| point.id.time_ms).filter(|_| prng.happens(0.5));
    let selector = Selector { at, point: None };

    // Nothing tells of a point that is lost before the catalog lists it.
    let catalog = store.with_objects(|objects| StoreReader(objects).load(Key::Catalog));
    let listed_end = catalog.map_or(0, |Catalog { end, .. }| end);
    let meant = choose(cluster, selector).await?;
    let Some(meant) = meant.filter(|point| point.number < listed_end) else { return Ok(false) };

    for number in (0..=meant.number).rev().take(1 + prng.index(3)) {
        let url = format!("{STORE_URL}/{}", point_key(number));
        store.with_objects(|objects| match objects.get_mut(&url) {
            Some(bytes) if prng.happens(0.5) => bytes.truncate(prng.index(bytes.len())),
            _ => drop(objects.remove(&url)),
        });
    }

    let Some(taken) = choose(cluster, selector).await? else { return Ok(true) };

    // A loss makes the command list the store, which may have one more point than the catalog.
    let is_unlisted = taken.number >= listed_end && at.is_none_or(|at| taken.time_ms <= at);
    if is_unlisted || taken.time_ms == meant.time_ms {
        return Ok(true);
    }

    // After a clock went back, an earlier point may have the very time that was asked for.
    if at == Some(taken.time_ms) {
        return Ok(true);
    }

    // A thinning records its points before it deletes them. The loss has only done that early.
    if may_stand_in(&cluster.plan, taken, meant) {
        let thinned = thinned_around(cluster, meant).await?;
        if thinned.contains(&meant.number) && thinned.contains(&(taken.number + 1)) {
            return Ok(true);
        }
    }

    Err(inconsistent(format!(
        "{selector:?} means {meant:?}, and after its loss a restore takes {taken:?}"
    )))
}

/// Whether the options allow a thinning to keep `earlier` in place of `later`.
fn may_stand_in(plan: &Plan, earlier: PointId, later: PointId) -> bool {
    let option = |name: &str| plan.options.get(name)?.parse::<i64>().ok().filter(|ms| *ms > 0);
    let interval_ms = option("backup.thin.after.ms").and(option("backup.thin.interval.ms"));
    interval_ms.is_some_and(|ms| earlier.time_ms / ms == later.time_ms / ms)
}

/// The numbers that the next point after `lost` records as thinned out.
async fn thinned_around(cluster: &SecondCluster, lost: PointId) -> Result<Range<u64>, Violation> {
    let plan = cluster.plan.clone();
    let reading = cluster.ask("the point after a lost one", async move |client| {
        let Ok(points) = Points::open(source(client.env(), &plan)?).await else { return Ok(None) };

        let mut later = lost.number + 1..points.catalog.end;
        let next = points.bucket.readable_point(&mut later).await.ok().flatten();
        Ok(next.and_then(|next| Some(next.thinned_from?..next.id.number)))
    });
    Ok(reading.await?.unwrap_or_default())
}

/// `None` if the command fails, or warns.
async fn choose(cluster: &SecondCluster, selector: Selector) -> Result<Option<PointId>, Violation> {
    let plan = cluster.plan.clone();
    let choosing = cluster.ask("the choice of a point", async move |client| {
        let Ok(points) = Points::open(source(client.env(), &plan)?).await else { return Ok(None) };

        let has_warned = AtomicBool::new(false);
        let on_warning = &|_: &str| has_warned.store(true, Ordering::Relaxed);
        let reporter = Reporter { on_warning, on_searched: &drop };
        let opened = selector.open(&points, Wanted::AllBut(&BTreeSet::new()), reporter).await;
        Ok(opened.ok().map(|reader| reader.point.id).filter(|_| !has_warned.into_inner()))
    });
    choosing.await
}
