//! Tasks and their roles, and the three lists in which messages name them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::wire::Text;

/// The id of a subtopology, and a partition of its input topics.
pub type Task = (Text, i32);

pub type TaskSet = BTreeSet<(Role, Task)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Active,
    /// Keeps a copy of the task's state.
    Standby,
    /// The protocol and the records have it, but no assignor gives it out.
    Warmup,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];
}

pub fn task_set<T>(lists: [&Vec<T>; 3], parts: impl Fn(&T) -> (&Text, &Vec<i32>)) -> TaskSet {
    let mut tasks = TaskSet::new();
    for (role, list) in Role::ALL.into_iter().zip(lists) {
        for (id, partitions) in list.iter().map(&parts) {
            tasks.extend(partitions.iter().map(|&index| (role, (id.clone(), index))));
        }
    }
    tasks
}

/// For each role a list, with one `entry` for each subtopology.
pub fn by_role<'a, T>(
    tasks: impl IntoIterator<Item = &'a (Role, Task)>,
    mut entry: impl FnMut(Text, Vec<i32>) -> T,
) -> [Vec<T>; 3] {
    let mut roles: [BTreeMap<&Text, Vec<i32>>; 3] = Default::default();
    for (role, (id, index)) in tasks {
        roles[*role as usize].entry(id).or_default().push(*index);
    }
    roles.map(|role| role.into_iter().map(|(id, indexes)| entry(id.clone(), indexes)).collect())
}
