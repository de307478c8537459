//! Whether a file is TOML or Java properties. Its name decides.

use super::encoding::Comments;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Properties,
    Toml,
}

impl Format {
    pub(crate) fn of(path: &str) -> Format {
        if path.to_ascii_lowercase().ends_with(".toml") { Format::Toml } else { Format::Properties }
    }

    pub(crate) fn comments(self) -> Comments {
        match self {
            Format::Properties => Comments::Properties,
            Format::Toml => Comments::Toml,
        }
    }
}

/// The first line of TOML in a file that is to be read as properties. Nearly any text is valid as
/// those, where the values would keep their quotes and the keys would lose their tables.
///
/// Kafka's own files may have quotes in a value. So under their ending, only a file that is TOML as a
/// whole counts.
pub(crate) fn first_line_of_toml(path: &str, text: &str) -> Option<usize> {
    let has_toml_syntax = |line: &str| {
        let value = line.split_once('=').map_or("", |(_, value)| value.trim_start());
        let is_comment = line.starts_with('#');
        !is_comment
            && (line.starts_with(['[', '"', '\'']) || value.starts_with(['"', '\'', '[', '{']))
    };

    let is_toml = |text: &str| text.replace('\u{a0}', " ").parse::<toml::Table>().is_ok();
    let is_all_toml = is_toml(text);
    let is_of_kafka = path.to_ascii_lowercase().ends_with(".properties");

    let counts =
        |line: &str| has_toml_syntax(line) && (is_all_toml || (!is_of_kafka && is_toml(line)));
    Some(text.lines().map(str::trim).position(counts)? + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_decides() {
        assert_eq!(Format::of("conf/Ottla.TOML"), Format::Toml);
        for name in ["server.properties", "kafka.conf", "toml", "/dev/stdin"] {
            assert_eq!(Format::of(name), Format::Properties, "{name}");
        }
    }

    #[test]
    fn toml_is_noticed_where_properties_would_misread_it() {
        assert_eq!(first_line_of_toml("a.properties", "node.id = 1\nlog.dirs = \"/a\""), Some(2));
        assert_eq!(
            first_line_of_toml("a.conf", "controller.quorum.bootstrap.servers=[::1]:9093"),
            None
        );
        assert_eq!(first_line_of_toml("a.properties", "# a\n\n[log]\nretention.ms = 5"), Some(3));
        assert_eq!(
            first_line_of_toml("a.properties", "node.id = 1"),
            None,
            "both formats say the same"
        );
        assert_eq!(first_line_of_toml("a.properties", "log.dirs=/a\nssl.key.password=\"b\""), None);
        assert_eq!(
            first_line_of_toml("a.conf", "broker.rack = \"a\"\nlog.retention.ms = 7d"),
            Some(1)
        );
    }
}
