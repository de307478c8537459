//! Some plans have an authorizer, and clients that log in while their rights change.

use ottla_security::acl::Operation;
use ottla_sim_world::prng::Prng;

use crate::Plan;
use crate::drills::Drill;
use crate::features::Feature;
use crate::tenants::{
    AccessChange, Change, GUARDED_TOPIC, PlannedAcl, TenantPlan, TenantRequest, TenantStep,
};

const WITH_TENANTS: f64 = 0.35;
const STEPS_MAX: usize = 300;

const OPERATIONS: [Operation; 6] = [
    Operation::All,
    Operation::Read,
    Operation::Write,
    Operation::Describe,
    Operation::DescribeConfigs,
    Operation::AlterConfigs,
];
const REQUESTS: [TenantRequest; 5] = [
    TenantRequest::Produce,
    TenantRequest::Fetch,
    TenantRequest::Metadata,
    TenantRequest::DescribeConfigs,
    TenantRequest::AlterConfigs,
];
/// Names, and whether each is a prefix. The last two do not cover the topic.
const PATTERNS: [(&str, bool); 6] = [
    (GUARDED_TOPIC, false),
    ("*", false),
    ("g", true),
    (GUARDED_TOPIC, true),
    ("guard", false),
    ("guarded-", true),
];

pub fn add(prng: &mut Prng, plan: &mut Plan) {
    // The checker must know which node answers.
    if plan.has_wrong_addresses() || !plan.draws(Feature::Logins, WITH_TENANTS, prng) {
        return;
    }
    // Beside a second listener, the first one is that of the brokers, which has no limit.
    plan.drills.retain(|drill| *drill != Drill::ConnectionLimits);
    let count = prng.between(1..4) as usize;
    plan.tenants = (0..count as u64).map(|index| tenant(&mut prng.fork(index), plan)).collect();
    let (mut added, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms && plan.access_changes.len() < STEPS_MAX {
        let after_ms = prng.between(0..1500);
        at_ms += after_ms;
        plan.access_changes.push(AccessChange { after_ms, what: change(prng, count, &mut added) });
    }
}

fn tenant(prng: &mut Prng, plan: &Plan) -> TenantPlan {
    let brokers: Vec<usize> = plan.brokers().collect();
    let (mut steps, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms && steps.len() < STEPS_MAX {
        let after_ms = prng.between(0..600);
        at_ms += after_ms;
        let password = prng.happens(0.1).then(|| prng.between(0..2) as u8);
        let (node, request) = (*prng.pick(&brokers), *prng.pick(&REQUESTS));
        steps.push(TenantStep { after_ms, node, password, request });
    }
    TenantPlan { steps }
}

fn change(prng: &mut Prng, tenants: usize, added: &mut Vec<PlannedAcl>) -> Change {
    let tenant = prng.index(tenants);
    match prng.between(0..20) {
        0 => Change::DeleteUser { tenant },
        1..4 => Change::Password { tenant, password: prng.between(0..2) as u8 },
        4 => Change::Quota { tenant, bytes_per_second: *prng.pick(&[300, 100_000]) },
        5..12 if !added.is_empty() => {
            Change::Remove { acl: added.swap_remove(prng.index(added.len())) }
        }
        _ => {
            let (name, is_prefix) = *prng.pick(&PATTERNS);
            let acl = PlannedAcl {
                tenant: prng.happens(0.6).then_some(tenant),
                allows: prng.happens(0.75),
                operation: prng.pick(&OPERATIONS).code(),
                name: name.to_string(),
                is_prefix,
            };
            added.push(acl.clone());
            Change::Add { acl }
        }
    }
}
