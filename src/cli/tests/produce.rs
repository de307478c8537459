//! `ottla produce`: its inputs, its batches, and what it says when it stops.

use serde_json::json;

use super::*;

/// The exit code and the two lines of the error.
async fn stop(broker: &Broker, line: &str, input: impl AsRef<[u8]>) -> (u8, String, String) {
    let failure = broker.try_run(line, input).await.1.unwrap_err();
    let [cause, summary] = failure.lines().try_into().unwrap();
    (failure.code(), cause, summary)
}

fn numbered(count: usize) -> String {
    (1..=count).map(|number| format!("{number}:{number:020}\n")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_sent_whole_or_split() {
    let broker = Broker::start().await;
    let dir = tempfile::tempdir().unwrap();
    let (path, text) = (dir.path().join("order.json"), "\u{feff}{\r\n\r\n  \"id\": 1\r\n}\r\n");
    std::fs::write(&path, text).unwrap();
    let file = path.display();
    broker.write(&format!("produce whole -k 4711 -z zstd {file} -"), "a\nb").await;
    broker.write("produce whole --whole", text).await;
    let read = broker.run("consume whole -e -f %k[%s]").await;
    assert_eq!(read, format!("4711[{text}]4711[a\nb][{text}]"));

    broker.write(&format!("produce split -l {file}"), "").await;
    broker.write(r"produce split -D \0 -K \t --acks 1", "a\t1\n2\0b\t3\t4\0").await;
    broker.write("produce split --raw", "\u{feff}a\r\n\n").await;
    let read = broker.run("consume split -e -f %k[%s]").await;
    assert_eq!(read, "[{][  \"id\": 1][}]a[1\n2]b[3\t4][\u{feff}a\r][]");

    let (code, said) = broker.fail(&format!("produce whole {file} {file}.missing")).await;
    assert!(code == 2 && said.starts_with("nothing written: file "), "{said}");
    assert_eq!(broker.json("consume whole -e").await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_line_is_a_tombstone_with_null() {
    let broker = Broker::start().await;
    broker.write("produce prices -k tea -Z", "\r\n").await;
    assert_eq!(broker.run("consume prices -e -f %k/%S").await, "tea/-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_consume_prints_as_json_is_read_back() {
    let broker = Broker::start().await;
    broker.run("topic create from to -p 3 -c retention.ms=-1").await;
    let binary = json!({ "base64": "/wAK" });
    let mut records = [
        json!({ "partition": 2, "timestamp_ms": 7, "key": "k", "value": "two\r\nlines ü" }),
        json!({ "partition": 2, "timestamp_ms": -1, "key": binary, "value": null }),
        json!({ "partition": 2, "timestamp_ms": 5, "key": null, "value": binary }),
        json!({ "partition": 2, "timestamp_ms": 0, "key": "", "value": "",
                "headers": [["a", "1"], ["a", null], [binary, binary]] }),
    ];
    let lines: String = records.iter().map(|record| format!("{record}\n")).collect();
    broker.write("produce from --input json --keep-partitions", lines).await;
    let dump = broker.run("consume from -e --json").await;
    let (printed, done) =
        broker.try_run("produce to --input json --keep-partitions --json", &dump).await;
    done.unwrap();
    assert_eq!(printed, "{\"topic\":\"to\",\"partition\":2,\"offset\":0,\"records\":4}\n");
    for (offset, record) in records.iter_mut().enumerate() {
        (record["topic"], record["offset"]) = ("to".into(), offset.into());
    }
    assert_eq!(broker.json("consume to -e").await, records);

    let (code, cause, _) = stop(&broker, "produce one --input json --keep-partitions", &dump).await;
    assert!(code == 3 && cause.contains("line 1: the topic has no partition 2"), "{cause}");
    broker.write("produce one --input json", &dump).await;
    assert_eq!(broker.run("consume one -e -f %T,").await, "7,-1,5,0,");

    broker.write("produce plain --json", &dump).await;
    assert_eq!(broker.run("consume plain -e").await, dump, "--json is about the output only");
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_fit_the_topic() {
    let broker = Broker::start().await;
    broker.run("topic create small -c max.message.bytes=100000").await;
    let (lines, header) = (numbered(9000), "h".repeat(300));
    for line in ["produce small".to_owned(), format!("produce headers -H h={header}")] {
        broker.write(&line, &lines).await;
    }
    assert_eq!(broker.run("consume small -e").await, lines);
    assert_eq!(broker.run("consume headers -e").await, lines);
}

/// The limit of a segment is not looked up, so only the broker's refusal shows it.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_batch_is_split_down_to_the_record_at_fault() {
    let broker = Broker::start().await;
    broker.run("topic create t -c max.message.bytes=8MiB -c segment.bytes=1MiB").await;
    let large = "x".repeat(1_100_000);
    let (code, cause, summary) = stop(&broker, "produce t", format!("a\n{large}\nb\n")).await;
    assert!(code == 7 && cause.contains("line 2: RECORD_LIST_TOO_LARGE"), "{cause}");
    assert_eq!(summary, "1 record written (line 1), 2 not written (lines 2-3)");

    for acks in ["all", "leader"] {
        let options = "-c message.timestamp.before.max.ms=1h -c retention.ms=-1";
        broker.run(&format!("topic create {acks} {options}")).await;
        let record = |number: i32| match number {
            70 => json!({ "value": "old", "timestamp_ms": 1 }),
            _ => json!({ "value": number.to_string() }),
        };
        let lines: String = (1..=100).map(|number| format!("{}\n", record(number))).collect();
        let line = format!("produce {acks} --input json --acks {acks}");
        let (code, cause, summary) = stop(&broker, &line, lines).await;
        assert!(
            code == 7 && cause.contains("line 70: INVALID_TIMESTAMP (32): timestamp 1 "),
            "{cause}"
        );
        assert_eq!(summary, "69 records written (lines 1-69), 31 not written (lines 70-100)");
        let expected: String = (1..70).map(|number| format!("{number}\n")).collect();
        assert_eq!(broker.run(&format!("consume {acks} -e")).await, expected);
    }
}

/// Lowers the limit of the topic when `produce` begins to read, which is after it has looked the limit up.
struct LowersLimit(Option<Client<TokioEnv>>, Handle, Cursor<String>);

impl Read for LowersLimit {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if let Some(mut client) = self.0.take() {
            let changes = [("max.message.bytes".to_owned(), Some("5000".to_owned()))].into();
            self.1.block_on(client.alter_topic("t", &changes)).unwrap();
        }
        self.2.read(to)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_that_are_too_large_are_split_in_order() {
    let broker = Broker::start().await;
    broker.run("topic create t -p 3").await;
    let input = LowersLimit(Some(broker.client()), Handle::current(), Cursor::new(numbered(2000)));
    broker.run_with("produce t -K :", Box::new(input), Box::new(io::sink())).await.unwrap();
    let mut count = 0;
    for partition in 0..3 {
        let read = broker.run(&format!("consume t -e -p {partition}")).await;
        assert!(read.lines().is_sorted_by(|a, b| a < b), "{read}");
        count += read.lines().count();
    }
    assert_eq!(count, 2000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_line_stops_the_writing_and_every_line_is_accounted_for() {
    let broker = Broker::start().await;
    let (code, cause, summary) = stop(&broker, "produce t -K :", "a:1\n \nnodelim\nb:2\n").await;
    let expected =
        "writing to topic 't' stopped at line 3: there is no key delimiter ':' in 'nodelim'";
    assert_eq!((code, cause.as_str()), (7, expected));
    assert_eq!(summary, "1 record written (line 1), 2 not written (lines 3-4)");
    assert_eq!(broker.run("consume t -e").await, "1\n");

    for acks in ["all", "none"] {
        broker.run(&format!("topic create {acks} -p 4")).await;
        let input = format!("{}k:{}\n{}", numbered(50), "x".repeat(2_000_000), numbered(9000));
        let (code, cause, summary) =
            stop(&broker, &format!("produce {acks} -K : --acks {acks}"), input).await;
        assert!(code == 7 && cause.contains("line 51: MESSAGE_TOO_LARGE"), "{cause}");
        assert_eq!(summary, "50 records written (lines 1-50), 9001 not written (lines 51-9051)");
    }
    assert_eq!(broker.json("consume all -e").await.len(), 50);

    broker.run("topic create table -c cleanup.policy=compact").await;
    let (code, cause, summary) = stop(&broker, "produce table", numbered(9000)).await;
    assert!(code == 1 && cause.contains("without a key"), "{cause}");
    assert_eq!(summary, "0 records written, 9000 not written (lines 1-9000)");
}

struct Closed;

impl Write for Closed {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_output_loses_no_record() {
    let broker = Broker::start().await;
    broker.run("topic create t -c max.message.bytes=1000").await;
    let input = Box::new(Cursor::new(numbered(100)));
    broker.run_with("produce t --json", input, Box::new(Closed)).await.unwrap();
    let unread =
        broker.run_with("consume t -g g -e", Box::new(io::empty()), Box::new(Closed)).await;
    assert_eq!(unread.unwrap_err().code(), 0);
    assert_eq!(broker.run("consume t -g g -e").await, numbered(100));
}
