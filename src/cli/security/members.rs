//! The nodes that a directory of `security init` has already. Nothing is written here.
//!
//! The first run fixes the voters. A later node that named other voters could form a majority of
//! its own, so each later node gets the quorum of the existing files.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use ottla_base::text::address::format_address;
use ottla_commands::failure::Failure;
use ottla_config::sources::encoding::Comments;
use ottla_config::sources::{encoding, properties};
use ottla_config::values::replicas::FACTOR;

use super::{ADMIN_FILE, Address, bootstrap, failed};

const VOTERS: &str = "controller.quorum.voters";
const SERVERS: &str = "controller.quorum.bootstrap.servers";

type Options = BTreeMap<String, String>;

/// The option by which a node finds the controllers.
#[derive(Debug, PartialEq, Eq)]
pub struct Quorum {
    pub key: &'static str,
    pub entries: Vec<String>,
}

/// The content of each `nodeN/server.properties`, by node id.
pub struct Members<'a> {
    dir: &'a Path,
    options: BTreeMap<usize, Options>,
}

impl Quorum {
    fn of_new_cluster(nodes: &[Address]) -> Quorum {
        let voters = (1..).zip(nodes).map(|(id, node)| format!("{id}@{}", controller(node)));
        Quorum { key: VOTERS, entries: voters.collect() }
    }

    fn of_options(options: &Options) -> Option<Quorum> {
        let quorums = [VOTERS, SERVERS].map(|key| Quorum { key, entries: list(options, key) });
        quorums.into_iter().find(|quorum| !quorum.entries.is_empty())
    }

    /// The address of this node's controller, if the node is a static voter.
    pub fn voter(&self, id: usize) -> Option<&str> {
        self.entries.iter().find_map(|entry| entry.strip_prefix(&format!("{id}@")))
    }
}

impl<'a> Members<'a> {
    pub fn read(dir: &'a Path) -> Result<Members<'a>, Failure> {
        let mut members = Members { dir, options: BTreeMap::new() };
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(members),
            entries => entries.map_err(failed("read", dir))?,
        };

        for entry in entries {
            let name = entry.map_err(failed("read", dir))?.file_name();
            let id = name.to_str().and_then(|name| name.strip_prefix("node")?.parse().ok());
            if let Some(id) = id
                && let Some(options) = read_options(&dir.join(name).join("server.properties"))?
            {
                members.options.insert(id, options);
            }
        }
        Ok(members)
    }

    pub fn is_empty(&self) -> bool {
        self.options.is_empty()
    }

    /// The nodes whose files give a new topic fewer replicas than `wanted`.
    pub fn with_fewer_replicas(&self, wanted: usize) -> Vec<usize> {
        let is_lower = |options: &Options| {
            let factor = options.get(FACTOR).and_then(|text| text.trim().parse::<usize>().ok());
            factor.is_some_and(|factor| factor < wanted)
        };
        self.options.iter().filter(|(_, options)| is_lower(options)).map(|(id, _)| *id).collect()
    }

    pub fn has(&self, id: usize) -> bool {
        self.options.contains_key(&id)
    }

    /// The quorum for those of `nodes` that are new. Fails if `nodes` contradict the directory.
    pub fn admit(&self, nodes: &[Address]) -> Result<Quorum, Failure> {
        let dir = self.dir.display();
        let Some((first, options)) = self.options.first_key_value() else {
            self.check_bootstrap(nodes)?;
            return Ok(Quorum::of_new_cluster(nodes));
        };

        // A new authority or id would not fit the nodes that run.
        for name in ["ca.key", "ca.pem", "cluster.id"] {
            if !self.dir.join(name).exists() {
                return Err(refusal(format!(
                    "{dir} has the nodes of a cluster, but not its {name}: put that file back, or \
                     name a new --dir for a new cluster"
                )));
            }
        }

        let quorum = Quorum::of_options(options).ok_or_else(|| {
            refusal(format!(
                "{dir}/node{first}/server.properties names no controllers: add the line {VOTERS} \
                 that the node runs with"
            ))
        })?;
        for (id, node) in (1..).zip(nodes) {
            if let Some(conflict) = self.conflict(id, node, &quorum) {
                return Err(refusal(format!(
                    "--node {} stands in the place of node {id}, but in {dir} {conflict}. Name the \
                     nodes in their first order, and new ones last. To correct a host of a cluster \
                     that has never run, remove {dir}",
                    format_address(&node.0, node.1)
                )));
            }
        }
        Ok(quorum)
    }

    /// The nodes whose options make them static voters, although `quorum` does not have them.
    pub fn foreign_voters(&self, quorum: &Quorum) -> Vec<usize> {
        let is_foreign = |id: &usize| {
            let own = Quorum::of_options(&self.options[id]);
            let names_itself = own.is_some_and(|own| own.voter(*id).is_some());
            names_itself && quorum.key == VOTERS && quorum.voter(*id).is_none()
        };
        self.options.keys().copied().filter(is_foreign).collect()
    }

    fn conflict(&self, id: usize, node: &Address, quorum: &Quorum) -> Option<String> {
        let suffix = format!("://{}", format_address(&node.0, node.1)).to_lowercase();
        let has_address = |options: &Options| {
            advertised(options).iter().any(|listener| listener.to_lowercase().ends_with(&suffix))
        };

        if let Some(options) = self.options.get(&id) {
            let listeners = advertised(options).join(",");
            return (!has_address(options)).then(|| format!("that node advertises {listeners}"));
        }
        if let Some((other, _)) = self.options.iter().find(|(_, options)| has_address(options)) {
            return Some(format!("that is the address of node {other}"));
        }
        let voter = quorum.voter(id).filter(|voter| !voter.eq_ignore_ascii_case(&controller(node)));
        voter.map(|voter| format!("that node is the voter at {voter}"))
    }

    /// When the nodes' directories were moved away, only the administrator's file still names them.
    fn check_bootstrap(&self, nodes: &[Address]) -> Result<(), Failure> {
        let Some(admin) = read_options(&self.dir.join(ADMIN_FILE))? else { return Ok(()) };
        let known = list(&admin, "bootstrap.servers").join(",");
        if known.eq_ignore_ascii_case(&bootstrap(nodes)) {
            return Ok(());
        }

        let dir = self.dir.display();
        Err(refusal(format!(
            "{dir} belongs to the cluster at {known}, but lacks the options of its nodes: copy \
             those of node 1 back to {dir}/node1/server.properties, or name a new --dir for a new \
             cluster"
        )))
    }
}

fn controller((host, port): &Address) -> String {
    format_address(host, port + 1)
}

fn advertised(options: &Options) -> Vec<String> {
    let advertised = list(options, "advertised.listeners");
    if advertised.is_empty() { list(options, "listeners") } else { advertised }
}

fn list(options: &Options, key: &str) -> Vec<String> {
    let entries = options.get(key).into_iter().flat_map(|value| value.split(',')).map(str::trim);
    entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
}

fn read_options(path: &Path) -> Result<Option<Options>, Failure> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(failed("read", path))?,
    };

    let path = path.display();
    let text = encoding::decode(&bytes, Comments::Properties)
        .map_err(|error| refusal(format!("{path}: {error}")))?;
    let found = properties::parse(&text).map_err(|error| refusal(format!("{path}: {error}")))?;
    Ok(Some(found.into_iter().map(|property| (property.key, property.value)).collect()))
}

fn refusal(line: String) -> Failure {
    Failure::Config(vec![line])
}
