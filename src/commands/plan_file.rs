//! Reads and writes the files of reassignments.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use ottla_admin::reassignment::Plan;
use ottla_admin::reassignment::file::{self, Assignment};
use ottla_base::text::shell;
use ottla_config::sources::encoding::{self, Comments};
use ottla_os::private;

use super::failure::Failure;
use super::output;

const FILE_BYTES_MAX: u64 = 256 << 20;

pub fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

pub fn read<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<T, Failure> {
    let parsed = read_text(path).and_then(|text| parse(&text));
    parsed.map_err(|problem| Failure::Usage(format!("{}: {problem}", path.display())))
}

fn read_text(path: &Path) -> Result<String, String> {
    let unreadable = |error: io::Error| format!("cannot read it: {error}");
    let source: Box<dyn Read> = match is_standard_stream(path) {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(unreadable)?),
    };

    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)? as u64
        > FILE_BYTES_MAX
    {
        return Err(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20));
    }
    encoding::decode(&bytes, Comments::None).map_err(|error| error.to_string())
}

pub fn render(plan: &Plan) -> String {
    file::render(&Vec::from_iter(plan.changes.iter().map(Assignment::after)), "\n")
}

pub fn write(path: &Path, plan: &Plan) -> Result<(), Failure> {
    let name = path.display();
    private::write(path, render(plan))
        .map_err(|error| Failure::Other(format!("the plan is not saved in {name}: {error}")))?;

    let file = shell::flag("--file", &path.to_string_lossy());
    output::print_line(&format!("The plan is saved. To run it: ottla cluster reassign {file}"));
    Ok(())
}
