//! The page that lists every option, written from the tables themselves.

use std::fmt::Write;

use ottla_base::types::cold::{ColdCollect, ColdSort};

use super::checks::security::is_security_key;
use super::option::{Dynamic, Opt};
use super::per_listener;
use super::sources::variable::is_provider_key;
use super::tables::broker::BROKER_OPTIONS;
use super::tables::group::GROUP_OPTIONS;
use super::tables::quota::QUOTA_OPTIONS;
use super::tables::stored::{STORED_BY_BROKERS, STORED_BY_GROUPS, STORED_BY_TOPICS, StoredOption};
use super::tables::topic::TOPIC_OPTIONS;
use super::tables::unsupported::{UNSUPPORTED_KEYS, UnsupportedKey, WhenSet};
use super::values::mirror::OF_MIRRORS;
use super::values::schemas::OF_TOPICS;

const HEAD: &str = "\
# Configuration

Generated from the option tables in `src/config`; `OTTLA_WRITE_DOCS=1 cargo test docs` writes it.

The keys are Kafka's. A key can be set in several places. Later ones in this list override earlier ones:

1. the default
2. a file (`--config FILE`)
3. the environment (`KAFKA_NUM_PARTITIONS=3`, then `KAFKA_CFG_NUM_PARTITIONS=3`, then `OTTLA_NUM_PARTITIONS=3`)
4. the command line (`-D num.partitions=3`)
5. dynamically, for all brokers
6. dynamically, for this broker

The options of a topic override those of the broker.

## Files

A file whose name ends in `.toml` is TOML, and any other has Java properties. In TOML `log.retention.ms = 5`,
`\"log.retention.ms\" = 5` and `[log.retention]` with `ms = 5` are the same. The encoding is UTF-8, or UTF-16 with a byte
order mark; comments may be in another one. Keys may be in any letter case, with `_` or `-` for the dots.

The name of many keys ends in a unit. Their values may have another unit of the same type: `\"7d\"`,
`\"10s\"`, `\"500ms\"` (ms, s, min, h, d, w) for times, `\"1GiB\"` (B, KiB, MiB, GiB, TiB) for bytes.
Ambiguous units (`5m`, `1GB`) are errors. Kafka and its tools accept only plain numbers.

## Config providers

| In a value, from any source | Stands for | Kafka's class |
|---|---|---|
| `${env:NAME}` | an environment variable | `EnvVarConfigProvider` |
| `${file:PATH:KEY}` | a key of a properties file | `FileConfigProvider` |
| `${directory:PATH:FILE}` | the text of a file in a directory | `DirectoryConfigProvider` |

These names need no declaration. `config.providers.NAME.class` gives a provider another name, such as Strimzi's
`strimzienv`. Its `param.allowlist.pattern` and `param.allowed.paths` are enforced.

## Container images and Kubernetes

The variables of the apache/kafka, Confluent and Bitnami images work. After the prefix, `_` is a dot, `__` an
underscore and `___` a dash.

| Variable | Effect |
|---|---|
| `CLUSTER_ID`, `KAFKA_CLUSTER_ID`, `KAFKA_KRAFT_CLUSTER_ID` | the id of a new cluster; an existing one keeps its id |
| `KAFKA_ADVERTISED_LISTENERS`, while `listeners` is not set | in the image, listens on the same ports, on `0.0.0.0` |
| `KAFKA_CFG_ADVERTISED_LISTENERS`, while `listeners` is not set | in the image, listens on port 9092 of every address |
| `OTTLA_IMAGE_` and an option, such as `OTTLA_IMAGE_LOG_DIRS` | the default of an image: every other source replaces it |
| an empty one | none; but an empty `log.cleanup.policy` keeps all records, as in Kafka |
| `KAFKA_HEAP_OPTS`, `KAFKA_JMX_*`, `KAFKA_LOG4J_*` and the like | none |
| those that Kubernetes sets for a service (`KAFKA_PORT`, `OTTLA_SERVICE_HOST`) | none |
| Bitnami's `KAFKA_CLIENT_USERS`, `KAFKA_INTER_BROKER_USER`, `KAFKA_CONTROLLER_USER`, and their `_PASSWORD(S)` | accounts of PLAIN, and the SCRAM users of a new cluster; there is no default password |
| Bitnami's `KAFKA_INITIAL_CONTROLLERS`, `KAFKA_NODE_ID_COMMAND` | not supported: a new node does not start |

The default of `log.dirs` is `./data`, and `/var/lib/ottla` in Ottla's image. For the volume of another image, set it,
and give the volume to the user 65532. The node warns if `log.dirs` passes over such a volume.

## Mistakes

An unknown key causes a warning, which names the most similar known key. With `--strict-config` it is an error.
A key that could be a part of a secret is named only by its line.

A configuration that was not understood never starts a new cluster. If no log directory is formatted yet, each of
these ends the start with exit code 78. Otherwise it is a warning.

- An unknown key resembles `log.dirs`, `node.id`, `listeners`, `process.roles` or a key that names the controllers,
  and that option is not set.
- A path has quotes, a comment, `~` or `$NAME` in it. Kafka would make them part of the directory's name.
- `log.dirs` is not set, and the data directory of the image whose variables are set holds a cluster.
- `log.dirs` is not set, and Ottla's image has a volume where other images keep their data, such as
  `/var/lib/kafka/data` or `/bitnami/kafka`. A single broker that names a ZooKeeper only warns of an unused volume.
- `zookeeper.connect` is set, no controllers are named, and other brokers are plainly meant: the node's id, a
  replication factor or a minimum ISR is above 1, or a cluster id is given.

A file without any known key is always an error, unless `log.dirs` is set elsewhere.

Without those signs, a node that names a ZooKeeper and no controllers starts as a cluster of its own, and `ottla cluster health`
warns of that. It also warns of a single node whose configuration asks for several replicas.
A former single node stays a cluster of its own, even if its options now make it a broker of other controllers.
Health warns of that, too. To join them, the node needs new log directories.

A single node starts, with a warning, even if the options about other nodes contradict the rest: for example
Kafka's `server.properties` together with `--listen` or `--node-id`.

## Security

[Security](security.md) explains these options. A key that asks for protection and is no option ends the start with
exit code 78, whatever its source or spelling: a mistyped `ssl.*` or `sasl.*` key, or a Java class that is not built in.
Kafka's defaults, empty values, `none` and `false` ask for nothing and are
accepted.

Each listener may have its own value of a key that begins with `ssl.` or `sasl.`, as `listener.name.NAME.KEY`. The
dynamic ones can be changed in that form, for one broker at a time.

";

const BROKER_HEAD: &str = "
## Options of a broker

Dynamic options can be changed while the broker runs (`ottla config`, `kafka-configs`). The others need a restart.

";

const TOPIC_HEAD: &str = "
## Options of a topic

If a topic does not set an option, the broker's option is used.

";

const GROUP_HEAD: &str = "
## Options of a group

`ottla config set --group NAME` sets them. The broker's `group.*.min.*` and `group.*.max.*` bound the numbers.

";

const STORED_HEAD: &str = "
## Options that are only stored

Tools and Kafka brokers of the same cluster may need these options. They are checked as in Kafka, stored and
shown. The log says that they have no effect, and why.

| of | key | why |
|---|---|---|
";

const STORED: [(&str, &[StoredOption]); 3] = [
    ("topics", STORED_BY_TOPICS),
    ("brokers, while they run", STORED_BY_BROKERS),
    ("groups", STORED_BY_GROUPS),
];

const UNSUPPORTED_HEAD: &str = "
## Keys of Kafka without effect

At the start each of these keys causes a line in the log, or an error if it would be dangerous to ignore it.
While the broker runs, they are rejected, except for those that are stored.

| key | what happens | why |
|---|---|---|
";

/// The whole page, in Markdown.
pub fn page() -> String {
    let mut page = HEAD.to_owned();
    let is_dynamic = |option: &Opt| if option.is_read_only() { "no" } else { "yes" }.to_owned();
    table(&mut page, &Vec::from_iter(per_listener::all_tables()).concat(), is_dynamic);
    page.push_str(BROKER_HEAD);
    table(&mut page, &[BROKER_OPTIONS, QUOTA_OPTIONS].concat(), is_dynamic);
    page.push_str(TOPIC_HEAD);
    let fallback = |it: &Opt| it.broker_name.map_or_else(String::new, |name| format!("`{name}`"));
    table(&mut page, &[TOPIC_OPTIONS, OF_TOPICS, OF_MIRRORS].concat(), fallback);
    page.push_str(GROUP_HEAD);
    table(&mut page, GROUP_OPTIONS, fallback);
    page.push_str(STORED_HEAD);
    for (owner, table) in STORED {
        for stored in table {
            row(&mut page, &[owner, &format!("`{}`", stored.option.name), stored.reason]);
        }
    }
    page.push_str(UNSUPPORTED_HEAD);
    for key in UNSUPPORTED_KEYS {
        if is_provider_key(key.pattern.trim_end_matches('*')) {
            continue;
        }
        row(&mut page, &[&format!("`{}`", key.pattern), &what_happens(key), key.reason]);
    }
    page
}

/// What the page says of one key.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Explanation {
    pub name: String,
    /// `broker`, `topic` or `group`; `none` if Ottla does not honour the key.
    pub scope: &'static str,
    pub text: String,
    /// Pairs such as `default` and its value.
    pub facts: std::collections::BTreeMap<&'static str, String>,
}

/// A key may be an option of brokers and one of topics. Empty if it is unknown.
pub fn explain(name: &str) -> Vec<Explanation> {
    let of_brokers = [BROKER_OPTIONS, QUOTA_OPTIONS].into_iter().chain(per_listener::all_tables());
    let all = of_brokers
        .flatten()
        .map(|it| ("broker", it))
        .chain(TOPIC_OPTIONS.iter().chain(OF_TOPICS).chain(OF_MIRRORS).map(|it| ("topic", it)))
        .chain(GROUP_OPTIONS.iter().map(|it| ("group", it)));
    let explained = all.filter(|(_, option)| option.name == name).map(|(scope, option)| {
        let change = if option.is_read_only() { "needs a restart" } else { "ottla config set" };
        let facts = [
            ("type", option.kind.to_string().to_lowercase()),
            ("allowed", option.allowed()),
            ("default", default(option)),
            ("change", change.to_owned()),
        ];
        let inherited = option.broker_name.map(|name| ("otherwise", name.to_owned()));
        let facts =
            facts.into_iter().chain(inherited).map(|(fact, it)| (fact, it.replace('`', "")));
        let (name, text) = (name.to_owned(), option.doc_text().to_owned());
        Explanation { name, scope, text, facts: facts.cold_collect() }
    });
    let mut explained: Vec<Explanation> = explained.collect();
    let stored =
        STORED.iter().flat_map(|(_, table)| table.iter()).find(|it| it.option.name == name);
    let reason =
        stored.map(|it| it.reason).or(super::tables::unsupported::find(name).map(|it| it.reason));
    if let (Some(reason), true) = (reason, explained.is_empty()) {
        let (name, text) = (name.to_owned(), format!("It has no effect: {reason}."));
        explained.push(Explanation { name, scope: "none", text, facts: Default::default() });
    }
    explained
}

fn table(page: &mut String, options: &[Opt], last: impl Fn(&Opt) -> String) {
    let is_topic = options.iter().all(|option| option.dynamic == Dynamic::Topic);
    let last_title = if is_topic { "otherwise" } else { "dynamic" };
    row(page, &["key", "type", "allowed", "default", last_title, "what it does"]);
    page.push_str("|---|---|---|---|---|---|\n");
    let mut sorted: Vec<_> = options.iter().collect();
    sorted.cold_sort_by_key(|option| option.name);
    for option in sorted {
        let cells = [
            format!("`{}`", option.name),
            option.kind.to_string().to_lowercase(),
            option.allowed(),
            default(option),
            last(option),
            option.doc_text().to_owned(),
        ];
        row(page, &cells.each_ref().map(String::as_str));
    }
}

fn default(option: &Opt) -> String {
    let ours = match option.default_text() {
        None => "not set".to_owned(),
        Some("") => "empty".to_owned(),
        Some(text) => format!("`{text}`"),
    };
    match option.kafka_default_text() {
        None => ours,
        Some(kafka) => format!("{ours} (Kafka: {kafka})"),
    }
}

fn what_happens(key: &UnsupportedKey) -> String {
    match key.when_set {
        WhenSet::Warn if is_security_key(key.pattern) => "see [Security](#security)".to_owned(),
        WhenSet::Warn => "a line in the log".to_owned(),
        WhenSet::RejectUnless("") => "an error unless empty".to_owned(),
        WhenSet::RejectUnless(value) => format!("an error unless {value}"),
    }
}

fn row(page: &mut String, cells: &[&str]) {
    writeln!(page, "| {} |", cells.join(" | ").replace("  |", " |"))
        .expect("writing to a string does not fail");
}
