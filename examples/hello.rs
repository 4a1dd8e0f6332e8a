//! Watches every key that starts with `app/`: `cargo run --example hello`.

use kvwatch::{Builder, Change, Selector};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::prefix("app/"))?;

    // Your store publishes each change once it is committed:
    publisher.publish(Change::put("app/port", "80"))?;
    publisher.publish(Change::put("other", "not watched"))?;
    publisher.publish(Change::delete("app/port"))?;
    drop(publisher);

    // The watcher may be on any thread:
    for event in watcher.iter() {
        println!("{:?}", event?);
    }
    Ok(())
}
