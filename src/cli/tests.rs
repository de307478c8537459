//! The commands over a whole node in this process: what they print, and how they fail.

use std::io::{self, Cursor, Read, Write};
use std::sync::{Arc, Mutex};

use ottla_base::env::Env;
use ottla_client::{Client, ClientOptions};
use ottla_commands::failure::Failure;
use ottla_commands::session::Session;
use ottla_os::TokioEnv;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::*;

mod consume;
mod group;
mod help;
mod produce;
mod variables;

struct Broker {
    env: TokioEnv,
    address: String,
    _dir: TempDir,
}

#[derive(Clone, Default)]
struct Printed(Arc<Mutex<Vec<u8>>>);

impl Printed {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Printed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Broker {
    async fn start() -> Broker {
        let dir = tempfile::tempdir().unwrap();
        let start = load::load(&serve::Arguments {
            listen: Some("127.0.0.1:0".to_owned()),
            data_dir: Some(dir.path().join("data")),
            define: vec!["group.initial.rebalance.delay.ms=0".to_owned()],
            ..serve::Arguments::default()
        });
        let env = TokioEnv::new(Handle::current());
        let (ready, is_ready) = oneshot::channel();
        let on_ready = Box::new(|told| drop(ready.send(told)));
        let node = ottla_server::node::run(
            env.clone(),
            start.unwrap(),
            Default::default(),
            on_ready,
            std::future::pending(),
        );
        env.spawn("node", async move { node.await.unwrap() });
        let address = is_ready.await.unwrap().bound[0].1.to_string();
        Broker { env, address, _dir: dir }
    }

    async fn try_run(&self, line: &str, input: impl AsRef<[u8]>) -> (String, Result<(), Failure>) {
        let (input, printed) = (Cursor::new(input.as_ref().to_vec()), Printed::default());
        let done = self.run_with(line, Box::new(input), Box::new(printed.clone())).await;
        (printed.text(), done)
    }

    async fn run_with(
        &self,
        line: &str,
        input: Box<dyn Read + Send>,
        output: Box<dyn Write + Send>,
    ) -> Result<(), Failure> {
        let words = line.split(' ').chain(["--timeout", "60s", "-b", &self.address]);
        let cli = Cli::try_parse_from(["ottla"].into_iter().chain(words));
        let Some(Command::Ask(ask)) = cli.unwrap().command else { panic!("{line}") };
        let mut session = Session::new(self.env.clone(), ask.flags(), input, output);
        session.input_is_file = true;
        ask.run(session, config_check::run).await
    }

    /// The objects that a command prints with `--json`.
    async fn json(&self, line: &str) -> Vec<serde_json::Value> {
        let printed = self.run(&format!("{line} --json")).await;
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn client(&self) -> Client<TokioEnv> {
        let (host, port) = self.address.rsplit_once(':').unwrap();
        let bootstrap = vec![(host.to_owned(), port.parse().unwrap())];
        Client::new(self.env.clone(), ClientOptions { bootstrap, ..ClientOptions::default() })
    }

    async fn run(&self, line: &str) -> String {
        let (printed, done) = self.try_run(line, "").await;
        done.unwrap_or_else(|failure| panic!("{line}: {failure}"));
        printed
    }

    async fn write(&self, line: &str, input: impl AsRef<[u8]>) {
        self.try_run(line, input).await.1.unwrap_or_else(|failure| panic!("{line}: {failure}"));
    }

    /// The exit code, and what is said.
    async fn fail(&self, line: &str) -> (u8, String) {
        let failure = self.try_run(line, "").await.1.unwrap_err();
        (failure.code(), failure.to_string())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_from_its_creation_to_its_end() {
    let broker = Broker::start().await;
    let created = broker.run("topic create orders --partitions 2 -c retention.ms=7d").await;
    assert!(
        created.starts_with("TOPIC   PARTITIONS  REPLICATION FACTOR  TOPIC ID\norders"),
        "{created}"
    );
    let (code, said) = broker.fail("topic create orders").await;
    assert_eq!(code, 4, "{said}");
    assert!(said.starts_with("topic 'orders' not created: TOPIC_ALREADY_EXISTS (36)"), "{said}");
    assert_eq!(broker.run("topic create orders --if-not-exists").await, "");
    let (code, said) = broker.fail("topic create more -r 3").await;
    assert!(code == 1 && said.ends_with("start more brokers, or choose fewer replicas"), "{said}");

    let expected = "\
TOPIC   PARTITIONS  REPLICATION FACTOR  UNDER REPLICATED  UNAVAILABLE
orders           2                   1                 0            0
";
    assert_eq!(broker.run("topic list").await, expected);
    assert_eq!(broker.fail("topic alter orders").await.0, 2);
    broker.run("topic alter orders --partitions 3 -c cleanup.policy=compact").await;
    let described = broker.run("topic describe orders --json").await;
    let rows: Vec<serde_json::Value> =
        described.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(rows.len(), 3);
    assert_eq!((&rows[2]["partition"], &rows[2]["end_offset"]), (&2.into(), &0.into()));
    assert_eq!(broker.run("topic describe --unavailable").await, "");

    let set = broker.run("config get --topic orders").await;
    assert!(set.contains("retention.ms    604800000  topic\n"), "{set}");
    broker.run("config unset --topic orders retention.ms cleanup.policy").await;
    assert_eq!(broker.run("config get --topic orders").await, "");
    let (code, said) = broker.fail("config set --topic orders retention.ms=soon").await;
    assert!(code == 1 && said.contains("INVALID_CONFIG"), "{said}");
    assert!(broker.run("config get --broker 1 node.id").await.contains("node.id  1"));
    assert_eq!(broker.fail("config get --broker 9").await.0, 3);

    let (code, said) = broker.fail("topic delete orders").await;
    assert!(code == 2 && said.contains("--yes"), "{said}");
    assert_eq!(broker.run("topic delete orders --dry-run").await, "TOPIC\norders\n");
    broker.run("topic delete orders --yes").await;
    let (code, said) = broker.fail("topic describe orders").await;
    assert!(code == 3 && said.contains("`ottla topic list`"), "{said}");
    broker.run("topic delete orders --yes --if-exists").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_become_records_and_lines_again() {
    let broker = Broker::start().await;
    broker.write("produce greetings", "hello\nworld\n").await;
    assert_eq!(broker.run("consume greetings -e").await, "hello\nworld\n");
    broker.write("produce greetings -K : -H a=b -z zstd -Z", "k:v:w\ngone:\n").await;
    let last = broker.run(r"consume greetings -e -o -2 -f %o:%k=%s/%S;%h\n").await;
    assert_eq!(last, "2:k=v:w/3;a=b\n3:gone=/-1;a=b\n");
    assert_eq!(broker.run("consume greetings -c 1 -o 1").await, "world\n");
    assert_eq!(broker.run("consume greetings -e -o @2999-01-01").await, "");
    let json = broker.run("consume greetings -o 3 -c 1 --json").await;
    assert!(json.contains(r#""offset":3,"#) && json.contains(r#""value":null"#), "{json}");

    let (code, said) = broker.fail("consume nowhere").await;
    assert!(code == 3 && said.starts_with("no records of topic 'nowhere'"), "{said}");
    assert_eq!(broker.fail("consume greetings -p 7").await.0, 3);
    let (_, refused) = broker.try_run("produce greetings -K :", "no key\n").await;
    assert_eq!(refused.unwrap_err().code(), 2);
    let large = "x".repeat(2_000_000);
    let (_, refused) = broker.try_run("produce greetings", &large).await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.ends_with("0 records written, 1 not written (line 1)")
            && refused.contains("max.message.bytes"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn internal_topics_are_described_on_request() {
    let broker = Broker::start().await;
    assert_eq!(broker.fail("group lag none").await.0, 3);
    assert_eq!(broker.run("topic describe --exit-code").await, "");
    assert_eq!(broker.json("topic describe --internal").await[0]["topic"], "__consumer_offsets");
    assert_eq!(broker.fail("topic describe --internal --exit-code").await.0, 10);
    assert_eq!(broker.run("topic describe --under-replicated --exit-code").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_describes_itself() {
    let broker = Broker::start().await;
    let text = broker.run("cluster describe").await;
    assert!(text.starts_with("cluster ") && text.contains("active controller 1"), "{text}");
    assert!(text.contains("\nCONTROLLER  ROLE    LOG END  LAG  FETCHED MS AGO  UP "), "{text}");
    let json: serde_json::Value =
        serde_json::from_str(&broker.run("cluster describe --json").await).unwrap();
    assert_eq!(json["brokers"][0]["address"], broker.address);
    assert_eq!(json["controllers"][0]["lag"], 0);

    let (code, said) = broker.fail("cluster unregister 1 --yes").await;
    assert!(code == 4 && said.contains("it is active"), "{said}");
    let (code, said) = broker.fail("cluster unregister 9 --yes").await;
    assert!(code == 3 && said.contains("it is not registered"), "{said}");
}

#[tokio::test]
async fn without_a_broker_every_command_fails_at_once_in_one_line() {
    let env = TokioEnv::new(Handle::current());
    // The port is ours, and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let refusal = format!("no broker answers at {address}");
    let nobody = Broker { env, address, _dir: tempfile::tempdir().unwrap() };
    for line in [
        "topic list",
        "topic create t",
        "group list",
        "group lag g",
        "cluster describe",
        "produce t",
        "consume t",
        "config get --topic t",
    ] {
        let (code, said) = nobody.fail(line).await;
        assert!(code == 5 && said.contains(&refusal), "{line}: {said}");
        assert!(!said.contains('\n'), "{said}");
    }
}

fn arguments(line: &str) -> serve::Arguments {
    let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
    match cli.command {
        Some(Command::Serve(arguments)) => *arguments,
        Some(other) => panic!("{other:?}"),
        None => cli.serve,
    }
}

#[test]
fn the_command_line_is_sound() {
    Cli::command().debug_assert();
}

#[test]
fn no_subcommand_is_serve() {
    for line in ["ottla --node-id 3 -D a=b", "ottla serve --node-id 3 -D a=b"] {
        let arguments = arguments(line);
        assert_eq!((arguments.node_id, arguments.define.len()), (Some(3), 1), "{line}");
    }
}

#[test]
fn wrong_usage_has_code_2() {
    let error = Cli::try_parse_from(["ottla", "--bogus"]).unwrap_err();
    assert_eq!(error.exit_code(), 2);
}

#[test]
fn shells_can_complete_every_command() {
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Cli::command(), "ottla", &mut script);
        let script = String::from_utf8(script).unwrap();
        assert!(script.contains("consume") && script.contains("bootstrap-server"), "{shell}");
    }
}
