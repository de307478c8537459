//! Whether a file is TOML or Java properties. Its content decides; its name only where both are possible.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Properties,
    Toml,
}

impl Format {
    pub(crate) fn of(path: &str, text: &str) -> Format {
        let path = path.to_ascii_lowercase();
        let is_toml = |text: &str| text.parse::<toml::Table>().is_ok();
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        let (marked, plain): (Vec<_>, Vec<_>) = lines.partition(|line| has_toml_syntax(line));
        let (toml_lines, other_lines) =
            (marked.len(), plain.iter().filter(|line| !is_toml(line)).count());
        // TOML with a mistake is still TOML: as properties it would keep its quotes.
        let is_toml = if path.ends_with(".properties") {
            toml_lines > 0 && is_toml(text)
        } else if path.ends_with(".toml") {
            toml_lines > 0 || other_lines == 0
        } else {
            is_toml(text) || toml_lines >= other_lines.max(1)
        };
        if is_toml { Format::Toml } else { Format::Properties }
    }
}

/// A table, a quoted key, or a value in quotes or brackets.
fn has_toml_syntax(line: &str) -> bool {
    let value = line.split_once('=').map_or("", |(_, value)| value.trim_start());
    line.starts_with(['[', ']', '"', '\'']) || value.starts_with(['"', '\'', '[', '{'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_decides_whatever_the_name() {
        for name in ["server.properties", "a.PROPERTIES", "kafka.conf", "config", "ottla.toml"] {
            let of = |text| Format::of(name, text);
            assert_eq!(of("node.id=1\nlog.dirs=/a"), Format::Properties, "{name}");
            assert_eq!(of("node.id: 1"), Format::Properties, "{name}");
            assert_eq!(of("node.id = 1\nlog.dirs = \"/a\""), Format::Toml, "{name}");
            assert_eq!(of("[log]\ndirs = [\n  '/a',\n]"), Format::Toml, "{name}");
        }
    }

    #[test]
    fn a_mistake_does_not_change_the_format() {
        assert_eq!(Format::of("a.conf", "log.dirs = \"/a\nnode.id = 1"), Format::Toml);
        assert_eq!(Format::of("a.toml", "log.dirs = \"/a\"\na = b\nc = d"), Format::Toml);
        assert_eq!(Format::of("a.toml", "node.id = 1\nnode.id = 2"), Format::Toml);
        assert_eq!(Format::of("a.conf", "node.id=1\nnode.id=2"), Format::Properties);
        assert_eq!(Format::of("a.conf", "a=\"b\"\nc=/d\ne=/f"), Format::Properties);
    }
}
