//! Writes the generated code of etcd's API: `make proto`.

use std::error::Error;
use std::fs;

use kvwatch_proto::{generate, package};

fn main() -> Result<(), Box<dyn Error>> {
    let scratch = tempfile::tempdir()?;
    for (name, content) in generate(scratch.path())? {
        let file = package().join(&name);
        fs::write(&file, content)?;
        println!("wrote {name}");
    }
    Ok(())
}
