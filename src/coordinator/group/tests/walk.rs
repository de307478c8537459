//! Random members over a log that fails at times. After each step the log tells the same as the live
//! state, and no partition has two owners.

use super::*;
use crate::group::offsets::Offsets;

const STEPS: usize = 1000;
/// Replaying a log is slow, so it happens only after this many steps.
const STEPS_PER_REPLAY: usize = 25;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % end
    }
}

#[derive(Default)]
struct Client {
    joining: Option<RequestId>,
    syncing: Option<RequestId>,
    member: Option<JoinGroupResponse>,
    assigned: bool,
}

/// The part of a group that must be in the log: its offsets, and its members if the group is stable.
fn stored(world: &World) -> (Offsets, Option<GroupMetadataValue>) {
    let Some(group) = world.shard.machine().get("g") else { return Default::default() };
    let is_settled = matches!(group.classic().unwrap().state(), State::Empty | State::Stable);
    (group.offsets.clone(), is_settled.then(|| group.classic().unwrap().to_record()))
}

use ottla_protocol::messages::group_metadata_value::GroupMetadataValue;

#[test]
fn the_log_tells_what_the_coordinator_knows() {
    for seed in 0..10 {
        walk(seed);
    }
}

fn walk(seed: u64) {
    let (mut world, mut random) = (World::new(), Random(seed));
    let mut clients: Vec<Client> = (0..4).map(|_| Client::default()).collect();
    let mut generations = 0;
    for i in 0..STEPS {
        world.pass(random.below(2000));
        let refuses = random.below(20) == 0;
        world.log.refuses = refuses.then_some(WriteError::Unavailable);
        let at = random.below(clients.len() as u64) as usize;
        step(&mut world, &mut random, &mut clients[at], at);
        collect(&mut world, &mut clients);
        world.log.refuses = None;

        let newest = clients.iter().filter_map(|client| client.member.as_ref());
        let newest = newest.map(|member| member.generation_id).max().unwrap_or(0);
        generations = generations.max(newest);
        let owner = |client: &&Client| {
            client.assigned && client.member.as_ref().is_some_and(|it| it.generation_id == newest)
        };
        assert!(clients.iter().filter(owner).count() <= 1, "seed {seed}: two owners");
        if i % STEPS_PER_REPLAY != 0 {
            continue;
        }
        let log = Memory { entries: world.log.entries.clone(), ..Memory::default() };
        let replayed = stored(&World::load(log, world.now_ms, CONFIG));
        let live = stored(&world);
        assert_eq!(live.0, replayed.0, "seed {seed}: offsets");
        // A refused record of an empty group is the one that may lag behind.
        if let Some(live) = live.1.filter(|live| !live.members.is_empty()) {
            assert_eq!(Some(live), replayed.1, "seed {seed}: members");
        }
    }
    assert!(generations > 20, "seed {seed}: only {generations} generations");
}

fn step(world: &mut World, random: &mut Random, client: &mut Client, at: usize) {
    if client.joining.is_some() || client.syncing.is_some() {
        return;
    }
    let Some(member) = client.member.clone() else {
        let instance = (at == 0).then(|| Text::from("static"));
        let request = JoinGroupRequest { group_instance_id: instance, ..join("", "topic") };
        client.joining = Some(world.begin_join(request, 9));
        return;
    };
    match random.below(12) {
        0 => *client = Client::default(),
        1 => {
            let leaving = MemberIdentity { member_id: member.member_id, ..Default::default() };
            world.on_event(|groups, ctx| groups.on_leave("g", &[leaving], ctx));
            *client = Client::default();
        }
        2..5 => {
            let _ =
                world.commit((&member.member_id, member.generation_id), random.below(99) as i64);
        }
        _ => match world.heartbeat(&member) {
            Ok(()) => {}
            Err(ErrorCode::RebalanceInProgress) => {
                let instance = (at == 0).then(|| Text::from("static"));
                let request = JoinGroupRequest {
                    group_instance_id: instance,
                    ..join(&member.member_id, "topic")
                };
                client.assigned = false;
                client.joining = Some(world.begin_join(request, 9));
            }
            Err(_) => *client = Client::default(),
        },
    }
}

fn collect(world: &mut World, clients: &mut [Client]) {
    for client in &mut *clients {
        let answered = client.joining.filter(|request| world.answers.contains_key(request));
        let Some(request) = answered else { continue };
        client.joining = None;
        let response = world.joined(request);
        match ErrorCode::from_code(response.error_code).unwrap() {
            ErrorCode::None => {
                // The leader gives everything to the last member.
                let last = response.members.last().map(|member| &member.member_id);
                let assigned: Vec<(&Text, &str)> = last.map(|id| (id, "all")).into_iter().collect();
                client.syncing = Some(world.begin_sync(&response, &assigned));
                client.member = Some(response);
            }
            ErrorCode::MemberIdRequired => {
                client.joining = Some(world.begin_join(join(&response.member_id, "topic"), 9));
            }
            _ => *client = Client::default(),
        }
    }
    for client in clients {
        let answered = client.syncing.filter(|request| world.answers.contains_key(request));
        let Some(request) = answered else { continue };
        client.syncing = None;
        match world.synced(request) {
            Ok(assignment) => client.assigned = !assignment.is_empty(),
            Err(_) => *client = Client::default(),
        }
    }
}
