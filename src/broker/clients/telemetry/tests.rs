use ottla_metadata::image::ConfigResource;
use ottla_protocol::records::compression::compress;

use super::TelemetryError::{Malformed, Terminated, TooEarly, TooLarge, UnknownSubscription};
use super::otlp::tests::sum;
use super::*;

const SENT: &str = "org.apache.kafka.producer.record.send.total";

fn image(subscriptions: &[&[(&str, &str)]]) -> MetadataImage {
    let mut image = MetadataImage::default();
    for (nth, pairs) in subscriptions.iter().enumerate() {
        let resource = ConfigResource::new(ConfigResource::CLIENT_METRICS, &nth.to_string());
        let config = pairs.iter().map(|&(key, value)| (key.into(), value.into()));
        image.configs.insert(resource, Arc::new(config.collect()));
    }
    image
}

fn everything() -> MetadataImage {
    image(&[&[("metrics", "*"), ("interval.ms", "1000")]])
}

fn client(id: u128, client_id: &str) -> TelemetryClient<'_> {
    TelemetryClient {
        instance_id: Uuid(id.to_be_bytes()),
        user: "u",
        client_id,
        software_name: "n",
        software_version: "1",
        peer: ([10, 0, 0, 1], 5000).into(),
    }
}

fn at(seconds: u64) -> Instant {
    Instant(Duration::from_secs(seconds))
}

fn push(subscription_id: i32, data: &[u8]) -> Push<'_> {
    Push { subscription_id, is_last: false, codec: 0, data, bytes_max: 1 << 20 }
}

/// The series that clients have pushed.
fn scrape(telemetry: &Telemetry, now: Instant) -> Vec<String> {
    let mut out = Exposition::default();
    telemetry.write_metrics(&mut out, now);
    let text = String::from_utf8(out.finish()).unwrap();
    text.lines().filter(|line| line.contains('{')).map(str::to_owned).collect()
}

#[test]
fn a_client_gets_the_sum_of_the_subscriptions_that_match_it_as_a_whole() {
    let image = image(&[
        &[("metrics", "a.,b."), ("interval.ms", "5000"), ("match", "client_id=app-.*")],
        &[("metrics", "c."), ("match", "client_id=app-1, client_source_address=10\\..*")],
        &[("metrics", "*"), ("interval.ms", "100"), ("match", "client_id=app")],
    ]);
    let of = |client_id| {
        let found = Telemetry::default().subscribe(&image, &client(9, client_id), at(0)).unwrap();
        (Vec::from_iter(found.prefixes).join(" "), found.interval.as_millis())
    };
    assert_eq!(of("app-1"), ("a. b. c.".to_owned(), 5000));
    assert_eq!(of("app-2"), ("a. b.".to_owned(), 5000));
    assert_eq!(of("other"), (String::new(), 300_000));
}

#[test]
fn a_client_pushes_once_in_an_interval_and_its_deltas_add_up() {
    let (telemetry, image, client) = (Telemetry::default(), everything(), client(9, "c"));
    let id = telemetry.subscribe(&image, &client, at(0)).unwrap().id;
    assert_eq!(telemetry.subscribe(&image, &client, at(0)), Err(TooEarly));
    let data = sum(SENT, ("topic", "t"), 5);
    let send = |push, seconds| telemetry.push(&image, &client, &push, at(seconds));
    assert_eq!(send(push(id, &data), 0), Ok(()));
    assert_eq!(send(push(id, &data), 0), Err(TooEarly));
    assert_eq!(send(push(id + 1, &data), 1), Err(UnknownSubscription));
    assert_eq!(telemetry.subscribe(&image, &client, at(1)).unwrap().id, id);
    assert_eq!(send(push(id, &data[1..]), 1), Err(Malformed));
    assert_eq!(send(Push { is_last: true, ..push(id, &data) }, 1), Ok(()));
    assert_eq!(send(push(id, &data), 2), Err(Terminated));
    let [line] = &scrape(&telemetry, at(30))[..] else { panic!("one series") };
    assert!(line.starts_with("org_apache_kafka_producer_record_send_total{client_id=\"c\","));
    assert!(line.ends_with("topic=\"t\",user=\"u\"} 10"), "{line}");
    assert_eq!(scrape(&telemetry, at(100)), [""; 0]);
}

#[test]
fn a_client_cannot_write_the_series_of_the_broker_or_of_another_client() {
    let (telemetry, image, client) = (Telemetry::default(), everything(), client(9, "a\"\n"));
    let id = telemetry.subscribe(&image, &client, at(0)).unwrap().id;
    let data = [sum("ottla.up", ("user", "root"), 1), sum("x\n{", ("__name__", "up"), 1)].concat();
    telemetry.push(&image, &client, &push(id, &data), at(0)).unwrap();
    let lines = scrape(&telemetry, at(0));
    assert_eq!(lines.len(), 2);
    for line in lines {
        assert!(line.starts_with("kafka_client_") && line.ends_with("user=\"u\"} 1"), "{line}");
        assert!(line.contains(r#"{client_id="a\"\n","#), "{line}");
    }
}

#[test]
fn what_nobody_has_subscribed_to_is_not_kept() {
    let (telemetry, client) = (Telemetry::default(), client(9, "c"));
    let image = image(&[&[("metrics", "org.apache.kafka.consumer.")]]);
    let id = telemetry.subscribe(&image, &client, at(0)).unwrap().id;
    telemetry.push(&image, &client, &push(id, &sum(SENT, ("k", "v"), 1)), at(0)).unwrap();
    assert_eq!(scrape(&telemetry, at(0)), [""; 0]);
}

#[test]
fn the_size_of_a_push_counts_without_its_compression() {
    let (telemetry, image, client) = (Telemetry::default(), everything(), client(9, "c"));
    let id = telemetry.subscribe(&image, &client, at(0)).unwrap().id;
    let data = compress(Codec::Zstd.into(), &vec![0; 2 << 20]);
    let bomb = Push { codec: Codec::Zstd.id() as i8, ..push(id, &data) };
    assert_eq!(telemetry.push(&image, &client, &bomb, at(0)), Err(TooLarge));
}

#[test]
fn series_above_the_bounds_are_dropped_and_counted() {
    let (telemetry, image) = (Telemetry::default(), everything());
    let long = "v".repeat(500);
    let data: Vec<u8> = (0..1500).flat_map(|nth| sum(&nth.to_string(), ("k", &long), 1)).collect();
    let clients = 34;
    for client in (0..clients).map(|id| client(id, "c")) {
        let id = telemetry.subscribe(&image, &client, at(0)).unwrap().id;
        telemetry.push(&image, &client, &push(id, &data), at(0)).unwrap();
    }
    let instances = telemetry.lock();
    let kept: Vec<usize> = instances.by_id.values().map(|it| it.series.samples.len()).collect();
    assert!((1000..1500).contains(&kept[0]) && kept.last() == Some(&0), "{kept:?}");
    let dropped = telemetry.series_dropped.get() as usize;
    assert_eq!(kept.iter().sum::<usize>() + dropped, 1500 * clients as usize);
}
