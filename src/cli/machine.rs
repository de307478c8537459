//! The name of this machine, which is advertised for listeners on all addresses.

use std::fs;

use ottla_os::sys::NATIVE;

/// As in Kafka it is the fully qualified name: in a Kubernetes pod other nodes can resolve only that one.
pub fn name() -> String {
    let name = NATIVE.host_name();
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    match name.as_str() {
        "" => "localhost".to_owned(),
        name => qualified(name, &hosts).to_owned(),
    }
}

/// The canonical name of the first line of `hosts` that has `name`, if it is `name` with a domain.
fn qualified<'a>(name: &'a str, hosts: &'a str) -> &'a str {
    let names = |line: &'a str| line.split('#').next().unwrap_or("").split_whitespace().skip(1);
    let line = hosts.lines().find(|line| names(line).any(|other| other == name));
    let has_domain = |full: &&str| full.strip_prefix(name).is_some_and(|it| it.starts_with('.'));
    line.and_then(|line| names(line).next()).filter(has_domain).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_gets_the_domain_that_the_hosts_file_has_for_it() {
        let hosts = "127.0.0.1 localhost box\n# 10.0.0.9 old.example.com old\n\
            10.0.0.5\tpod-0.brokers.svc pod-0 # managed\n10.0.0.6 pod-10.brokers.svc pod-1\n";
        assert_eq!(qualified("pod-0", hosts), "pod-0.brokers.svc");
        for name in ["box", "old", "pod-1", "unknown"] {
            assert_eq!(qualified(name, hosts), name);
        }
    }
}
