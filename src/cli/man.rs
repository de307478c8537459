//! `ottla man`: a manual page for each command, made of its `--help`.

use std::fs;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use ottla_commands::failure::Failure;

pub const EXAMPLES: &str = "\
Examples:
  ottla man ~/.local/share/man/man1          then: man ottla-topic-create";

/// `tools` become subcommands, so their pages have names that Kafka's own packages do not use.
pub fn write(
    ottla: Command,
    tools: impl Iterator<Item = Command>,
    directory: &Path,
) -> Result<(), Failure> {
    let mut ottla = ottla.subcommands(tools).disable_help_subcommand(true);
    ottla.build();
    let written = fs::create_dir_all(directory).and_then(|()| write_pages(ottla, directory));
    written
        .map_err(|error| Failure::Disk(format!("cannot write to {}: {error}", directory.display())))
}

fn write_pages(command: Command, directory: &Path) -> std::io::Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        write_pages(inner.clone(), directory)?;
    }
    let source = format!("ottla {}", env!("CARGO_PKG_VERSION"));
    Man::new(command).source(source).generate_to(directory).map(drop)
}
