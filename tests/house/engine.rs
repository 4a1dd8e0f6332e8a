//! The structure of the engine. A type may have methods in several files, whose calls no import shows.

use std::collections::{BTreeMap, BTreeSet};

use crate::layers::ENGINE;
use crate::{Source, against_layers, circle, definition, imports, sources};

fn core_without_tests() -> Vec<Source> {
    let mut core = sources("core");
    core.retain(|source| !source.is_test());
    core
}

/// The inherent methods of a file, by their type.
fn methods(code: &str) -> BTreeMap<&str, Vec<String>> {
    let mut methods = BTreeMap::<_, Vec<_>>::new();
    let mut owner = None;
    for line in code.lines() {
        if let Some(rest) = line.strip_prefix("impl ") {
            owner = rest.strip_suffix(" {").filter(|name| !name.contains(' '));
        } else if line == "}" {
            owner = None;
        } else if let Some(owner) = owner {
            methods
                .entry(owner)
                .or_default()
                .extend(definition(line, "fn"));
        }
    }
    methods
}

/// Whether a file calls a method of another: by its path, on `self`, or on a value that is named after its type.
fn calls(caller: &str, callee: &str) -> bool {
    let code: String = caller.split_whitespace().collect();
    let own = methods(caller);
    methods(callee).iter().any(|(owner, names)| {
        let value = owner.to_lowercase();
        let mut receivers = vec![
            format!("{owner}::"),
            format!("{value}."),
            format!("{value}()."),
        ];
        if own.contains_key(owner) {
            receivers.extend(["self.".to_owned(), "Self::".to_owned()]);
        }
        let is_called = |name| {
            receivers
                .iter()
                .any(|receiver| code.contains(&format!("{receiver}{name}(")))
        };
        names.iter().any(is_called)
    })
}

#[test]
fn calls_and_imports_follow_the_layers() {
    let mut engine = core_without_tests();
    engine.retain(|source| source.path.starts_with("core/src/engine"));
    let mut uses = imports(&engine);
    for caller in &engine {
        let others = engine.iter().filter(|other| other.path != caller.path);
        let called = others.filter(|other| calls(&caller.code, &other.code));
        uses.get_mut(&caller.path)
            .unwrap()
            .extend(called.map(|other| other.path.clone()));
    }
    let hidden_call = "core/src/engine/scheduler/waking.rs";
    assert!(uses["core/src/engine/scheduler/publishing.rs"].contains(hidden_call));
    assert_eq!(circle(&uses), None);
    assert_eq!(
        against_layers(&engine, &uses, &["engine".to_owned()], ENGINE),
        ""
    );
}

#[test]
fn finds_calls_without_an_import() {
    let callee = "impl Thing {\n    pub(crate) fn run(&self) {}\n}\n";
    let on_self = "impl Thing {\n    fn start(&self) {\n        self\n.run()\n    }\n}\n";
    for caller in [
        on_self,
        "self.thing.run()",
        "self.thing().run()",
        "Thing::run(x)",
    ] {
        assert!(calls(caller, callee), "{caller}");
    }
    assert!(!calls(&on_self.replace("Thing", "Other"), callee));
}

/// The files whose code has any of these words.
fn files_with(words: &[&str]) -> BTreeSet<String> {
    let mut files = core_without_tests();
    files.retain(|source| words.iter().any(|word| source.code.contains(word)));
    files.into_iter().map(|source| source.path).collect()
}

#[test]
fn only_the_scheduler_knows_the_setup() {
    let mut files = files_with(&[
        "parker",
        "baton",
        "Mode::Thread",
        "Mode::Task",
        "Mode::Absent",
        "inline_dispatch",
    ]);
    files.retain(|path| !path.starts_with("core/src/engine/scheduler"));
    // These only store the option.
    assert_eq!(
        Vec::from_iter(files),
        ["core/src/builder.rs", "core/src/engine/config.rs"]
    );
}

#[test]
fn one_file_knows_tokio() {
    let files = files_with(&[
        "tokio::",
        "tokio-",
        "lifo",
        "global_queue",
        "global_backlog",
    ]);
    assert_eq!(Vec::from_iter(files), ["core/src/sync/executor.rs"]);
}
