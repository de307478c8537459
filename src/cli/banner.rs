//! What a terminal shows when the broker is ready: what listens where, where the data is, and a
//! line to try.

use ottla_commands::optimization::build_warning;
use ottla_server::monitor::{HttpAddress, WebAddresses};
use ottla_server::node::Ready;

/// Where the commands look for a broker by themselves.
const DEFAULT_ADDRESS: &str = "localhost:9092";

/// The banner, without a final line break.
pub fn banner(ready: &Ready, web: WebAddresses, node: i32, data_dirs: &[String]) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let state = if ready.is_fresh { "fresh" } else { "kept" };
    let first = ready.advertised.first().map_or(DEFAULT_ADDRESS, String::as_str);
    let broker = if first == DEFAULT_ADDRESS { String::new() } else { format!(" -b {first}") };
    let line = |label, at: Option<HttpAddress>| {
        at.map_or(String::new(), |at| format!("  {label} {}\n", at.url()))
    };
    let http = line("web   ", web.http) + &line("schema", web.schema_registry);
    let build = build_line();
    format!(
        "ottla {version}  node {node}  cluster {}  data {} ({state})\n  kafka  {}\n{http}{build}  \
         try    echo hello | ottla produce greetings{broker}; ottla consume greetings{broker}",
        ready.cluster_id,
        data_dirs.join(","),
        ready.advertised.join("  "),
    )
}

/// Empty for an optimized binary.
pub fn build_line() -> String {
    build_warning().map_or(String::new(), |warning| format!("  build  {warning}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_what_listens_where_and_what_to_try() {
        let mut ready = Ready {
            cluster_id: "Qz3abcdefghijklmnopqrs".to_owned(),
            is_fresh: true,
            bound: vec![],
            advertised: vec!["localhost:9092".to_owned()],
        };
        let text = banner(&ready, WebAddresses::default(), 1, &["./data".to_owned()]);
        assert_eq!(text.contains("\n  build  unoptimized"), build_warning().is_some());
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with("  build")).collect();
        assert!(lines[0].ends_with("node 1  cluster Qz3abcdefghijklmnopqrs  data ./data (fresh)"));
        let hint = "  try    echo hello | ottla produce greetings; ottla consume greetings";
        assert_eq!(lines[1..], ["  kafka  localhost:9092", hint]);
        ready.advertised = vec!["localhost:1".to_owned()];
        let http = HttpAddress { bound: "127.0.0.1:2".parse().unwrap(), is_tls: false };
        let text = banner(&ready, WebAddresses { http: Some(http), schema_registry: None }, 1, &[]);
        assert!(text.contains("\n  web    http://127.0.0.1:2\n"), "{text}");
        assert!(text.ends_with("ottla consume greetings -b localhost:1"));
    }
}
