//! Reads what the configuration is made of: a file, the environment, the flags.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::{env, io};

use ottla_commands::config_file::{lookup, read};
use ottla_commands::failure::Failure;
use ottla_config::checks::second_cluster;
use ottla_config::layers::Origin;
use ottla_config::sources::builder::{ConfigBuilder, ExpectedCluster, StartupConfig};
use ottla_config::sources::environment::CLUSTER_ID_VARIABLES;
use ottla_storage::directory::{meta_properties, startup};

use super::serve::Arguments;
use super::volumes;

const CLUSTER_ID_BYTES_MAX: usize = 200;
pub const OWN_IMAGE_DIR: &str = "OTTLA_IMAGE_LOG_DIRS";

/// A variable that only users of an image set, and where that image keeps its data by default.
const IMAGE_DIRS: [(&str, &str); 2] = [
    ("KAFKA_CFG_PROCESS_ROLES", "/bitnami/kafka/data"),
    ("KAFKA_PROCESS_ROLES", "/var/lib/kafka/data"),
];

/// Makes empty variables for flags count as not set, as they do for options. No other thread may read them yet.
pub fn unset_empty_variables() {
    for (name, value) in variables() {
        if name.starts_with("OTTLA_")
            && name != "OTTLA_LOG_CLEANUP_POLICY"
            && value.trim().is_empty()
        {
            // SAFETY: only the allocator's thread runs beside the caller, and it reads no variable.
            unsafe { env::remove_var(name) };
        }
    }
}

/// The configuration that the command line asks for, checked.
pub fn load(arguments: &Arguments) -> Result<StartupConfig, Failure> {
    let mut settings = ConfigBuilder::default();
    if let Some(path) = &arguments.config.clone().or_else(mounted_file) {
        let name = path.display().to_string();
        let bytes = read(path).map_err(|error| {
            Failure::Config(vec![format!("cannot read the configuration {name}: {error}")])
        })?;
        settings.add_file(&name, &bytes)?;
    }
    settings.add_environment(variables());
    add_shorthands(
        &mut settings,
        variable("OTTLA_LISTEN").as_deref(),
        variable("OTTLA_DATA_DIR").as_deref(),
        |name| Origin::Environment { variable: name.to_owned() },
    );
    if let Some(at) = variable("OTTLA_HTTP") {
        let origin = Origin::Environment { variable: "OTTLA_HTTP".to_owned() };
        settings.set("http.listener", &at, origin);
    }
    for text in &arguments.define {
        settings.add_assignment(text)?;
    }
    let listen = arguments.listen.as_deref();
    let data_dir = arguments.data_dir.as_ref().map(|path| path.to_string_lossy());
    add_shorthands(&mut settings, listen, data_dir.as_deref(), |_| Origin::CommandLine);
    if let Some(at) = &arguments.http {
        settings.set("http.listener", at, Origin::CommandLine);
    }
    if let Some(at) = &arguments.schema_registry {
        settings.set(ottla_config::values::schemas::LISTENER, at, Origin::CommandLine);
    }
    if let Some(id) = arguments.node_id {
        settings.set("node.id", &id.to_string(), Origin::CommandLine);
    }
    settings.expand_references(&mut lookup)?;
    settings.resolve_hosts(resolve)?;
    let mut doubts = settings.doubts();
    let mut start = settings.build(&super::machine::name(), arguments.strict_config)?;
    let image_dirs = IMAGE_DIRS.iter().filter(|(name, _)| variable(name).is_some());
    let elsewhere = data_elsewhere(&start, image_dirs.map(|(_, dir)| Path::new(dir)));
    if let Some(line) = elsewhere {
        doubts.push(line);
    } else if let Some(volume) = unused_volume(&start) {
        let line = unused_volume_line(&start, &volume);
        if may_pass_over(&start, &volume) {
            start.warnings.push(line);
        } else {
            doubts.push(line);
        }
    }
    doubts.extend(data_in_own_image(&start));
    start.shutdown_grace = arguments.shutdown_grace.unwrap_or(start.shutdown_grace);
    // `docker run --env-file` keeps the quotes that a shell removes.
    let of_image = CLUSTER_ID_VARIABLES.into_iter().find_map(variable);
    let of_image = of_image.map(|id| id.trim_matches(['"', '\'']).to_owned());
    start.cluster = cluster_id(arguments.cluster_id.clone(), of_image)?;

    doubts.extend(second_cluster::doubt(&start));
    check_doubts(&mut start, doubts)?;
    Ok(start)
}

/// The file that an image reads if its user has mounted one. One that cannot be read must stop the start.
fn mounted_file() -> Option<PathBuf> {
    let path = PathBuf::from(variable("OTTLA_IMAGE_CONFIG")?);
    let is_absent =
        path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    (!is_absent).then_some(path)
}

pub fn is_formatted(dir: &Path) -> bool {
    // A directory that cannot be read gets its own error later.
    dir.join(meta_properties::FILE_NAME).try_exists().unwrap_or(true)
}

/// A doubt, if the default directory would be used while one of `others` holds a cluster.
fn data_elsewhere<'a>(
    start: &StartupConfig,
    mut others: impl Iterator<Item = &'a Path>,
) -> Option<String> {
    let is_set = names_log_dirs(start);
    let has_data = |dir: &&Path| !is_set && dir.join(meta_properties::FILE_NAME).exists();
    let dir = others.find(has_data)?.display();
    Some(format!("log.dirs is not set, and {dir} holds a cluster: set log.dirs={dir} to open it"))
}

/// Whether the user has said where the data is. The default of the image does not count.
fn names_log_dirs(start: &StartupConfig) -> bool {
    let of_image = Origin::Environment { variable: OWN_IMAGE_DIR.to_owned() };
    let mut settings =
        ["log.dirs", "log.dir"].into_iter().filter_map(|name| start.layers.startup(name));
    settings.any(|setting| setting.origin != of_image)
}

/// Whether a new node starts beside this unused volume, with a warning.
fn may_pass_over(start: &StartupConfig, volume: &Path) -> bool {
    // People mount backups and exports there, too.
    let is_ambiguous = volume == Path::new("/data");
    // The compose file of a single broker with a ZooKeeper must start, and often has a volume.
    let must_start = second_cluster::names_zookeeper(start);

    // With `log.dirs`, the other image would have passed over the volume as well.
    names_log_dirs(start) || is_ambiguous || must_start
}

/// A volume of our image's container that would get no records.
fn unused_volume(start: &StartupConfig) -> Option<PathBuf> {
    let own = PathBuf::from(variable(OWN_IMAGE_DIR)?);
    let paths = startup::paths(&start.config);
    let misses_own = paths.iter().any(|path| volumes::is_beside(&own, path));

    volumes::unused(Path::new("/"), &paths).or(misses_own.then_some(own))
}

fn unused_volume_line(start: &StartupConfig, volume: &Path) -> String {
    let volume = volume.display();
    let dirs = start.config.data_dirs().join(",");
    format!(
        "the volume {volume} is not used, and the records in {dirs} may be lost with the \
         container: set log.dirs (KAFKA_LOG_DIRS) to the data directory on the volume, which must \
         belong to the user 65532"
    )
}

/// A doubt, if the volume of our own image holds a cluster that would not be opened.
fn data_in_own_image(start: &StartupConfig) -> Option<String> {
    let dir = variable(OWN_IMAGE_DIR)?;
    let is_opened =
        startup::paths(&start.config).iter().any(|path| Path::new(path) == Path::new(&dir));
    let has_data = Path::new(&dir).join(meta_properties::FILE_NAME).exists();
    (has_data && !is_opened).then(|| {
        format!(
            "{dir} holds a cluster, and log.dirs does not name it: set log.dirs={dir} to open it"
        )
    })
}

/// Doubts are errors for a new node, and warnings for one that has run before.
fn check_doubts(start: &mut StartupConfig, mut doubts: Vec<String>) -> Result<(), Failure> {
    if doubts.is_empty() || startup::paths(&start.config).iter().any(|dir| is_formatted(dir)) {
        start.warnings.append(&mut doubts);
        return Ok(());
    }
    let dirs = start.config.data_dirs().join(",");
    let refused = |doubt| format!("{doubt} (refusing to format {dirs:?} with this configuration)");
    Err(Failure::Config(doubts.into_iter().map(refused).collect()))
}

/// The container images name a new cluster by a variable, and leave an existing one as it is.
fn cluster_id(
    wanted: Option<String>,
    of_image: Option<String>,
) -> Result<ExpectedCluster, Failure> {
    let (cluster, id, place) = match (wanted, of_image) {
        (Some(id), _) => {
            (ExpectedCluster::Exactly(id.clone()), id, "--cluster-id, or OTTLA_CLUSTER_ID")
        }
        (None, Some(id)) => {
            (ExpectedCluster::ExistingOrNew(id.clone()), id, "CLUSTER_ID, or KAFKA_CLUSTER_ID")
        }
        (None, None) => return Ok(ExpectedCluster::Existing),
    };
    if id.is_empty() || id.len() > CLUSTER_ID_BYTES_MAX || !id.bytes().all(|c| c.is_ascii_graphic())
    {
        let line = format!(
            "{id:?} (set by {place}) is not a cluster id: up to {CLUSTER_ID_BYTES_MAX} visible \
             characters, such as MkU3OEVBNTcwNTJENDM2Qg"
        );
        return Err(Failure::Config(vec![line]));
    }
    Ok(cluster)
}

/// `--listen` and `--data-dir`, or the variables that stand for them.
fn add_shorthands(
    settings: &mut ConfigBuilder,
    listen: Option<&str>,
    data_dir: Option<&str>,
    origin: impl Fn(&str) -> Origin,
) {
    if let Some(at) = listen {
        let listener = if at.contains("://") { at.to_owned() } else { format!("PLAINTEXT://{at}") };
        settings.set("listeners", &listener, origin("OTTLA_LISTEN"));
    }
    if let Some(dir) = data_dir {
        settings.set("log.dirs", dir, origin("OTTLA_DATA_DIR"));
    }
}

fn resolve(host: &str) -> Result<Vec<IpAddr>, String> {
    let addresses = (host, 0).to_socket_addrs().map_err(|error| error.to_string())?;
    Ok(addresses.map(|address| address.ip()).collect())
}

/// A value that is not UTF-8 gets replacement characters, so that it is refused and not overlooked.
fn variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    })
}

/// The value of a variable, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?.to_string_lossy().trim().to_owned();
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn arguments(config: Option<&Path>) -> Arguments {
        Arguments { config: config.map(Path::to_owned), ..Arguments::default() }
    }

    #[test]
    fn a_file_is_read_by_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let partitions = |name: &str, text: &[u8]| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            load(&arguments(Some(&path))).map(|start| start.config.num_partitions)
        };
        assert_eq!(partitions("a.properties", b"num.partitions: 3").unwrap(), 3);
        assert_eq!(partitions("a.toml", b"[num]\npartitions = 4").unwrap(), 4);
        assert_eq!(partitions("latin.properties", b"# \xe9\nnum.partitions=5").unwrap(), 5);
        assert_eq!(partitions("server.config", b"num.partitions: 6").unwrap(), 6);
        assert!(partitions("b.toml", b"num.partitions = \"3").is_err());
    }

    #[test]
    fn a_doubt_stops_a_new_node_and_warns_one_that_has_data() {
        let dir = tempfile::tempdir().unwrap();
        let define = vec!["node.di=2".to_owned()];
        let arguments = Arguments { define, data_dir: Some(dir.path().into()), ..arguments(None) };
        let failure = load(&arguments).unwrap_err();
        assert_eq!(failure.code(), 78);
        assert!(failure.lines()[0].contains("did you mean node.id?"), "{failure}");
        fs::write(dir.path().join(meta_properties::FILE_NAME), "").unwrap();
        let warnings = load(&arguments).unwrap().warnings;
        assert!(warnings.iter().any(|line| line.contains("node.id is not set")), "{warnings:?}");
    }

    #[test]
    fn the_data_of_an_image_is_not_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let doubt =
            |arguments| data_elsewhere(&load(&arguments).unwrap(), [dir.path()].into_iter());
        assert_eq!(doubt(arguments(None)), None);
        fs::write(dir.path().join(meta_properties::FILE_NAME), "").unwrap();
        assert!(doubt(arguments(None)).unwrap().contains("holds a cluster"));
        assert_eq!(doubt(Arguments { data_dir: Some("/b".into()), ..arguments(None) }), None);
    }

    #[test]
    fn flags_win_over_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("o.toml");
        fs::write(&path, "node.id = 3\nlisteners = \"PLAINTEXT://:1\"\nlog.dirs = \"/a\"").unwrap();
        let start = load(&Arguments {
            node_id: Some(4),
            listen: Some("localhost:2".to_owned()),
            data_dir: Some("/b".into()),
            ..arguments(Some(&path))
        })
        .unwrap();
        assert_eq!((start.config.node_id, start.config.data_dirs()), (4, &["/b".to_owned()][..]));
        assert_eq!(start.listeners.clients[0].port, 2);
    }

    #[test]
    fn the_flag_names_the_only_cluster_and_the_images_variable_a_new_one() {
        let id = |id: &str| Some(id.to_owned());
        assert_eq!(cluster_id(None, None).unwrap(), ExpectedCluster::Existing);
        assert_eq!(
            cluster_id(None, id("a")).unwrap(),
            ExpectedCluster::ExistingOrNew("a".to_owned())
        );
        assert_eq!(cluster_id(id("b"), id("a")).unwrap(), ExpectedCluster::Exactly("b".to_owned()));
        for wrong in ["", "a b", &"x".repeat(201)] {
            assert_eq!(cluster_id(id(wrong), None).unwrap_err().code(), 78, "{wrong}");
        }
    }

    #[test]
    fn secrets_are_read_from_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret.properties");
        fs::write(&secret, "dirs=/a").unwrap();
        let path = dir.path().join("a.properties");
        fs::write(&path, format!("log.dirs=${{file:{}:dirs}}", secret.display())).unwrap();
        assert_eq!(load(&arguments(Some(&path))).unwrap().config.data_dirs(), ["/a"]);
    }

    #[test]
    fn a_missing_file_is_a_wrong_configuration() {
        let failure = load(&arguments(Some(Path::new("/nowhere/o.toml")))).unwrap_err();
        assert_eq!(failure.code(), 78);
        assert!(failure.lines()[0].contains("cannot read the configuration /nowhere/o.toml"));
    }
}
