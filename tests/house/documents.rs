//! The documents: every program is compiled, every link leads somewhere, and most of the public API has
//! an example.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::{definition, packages, repository, sources};

/// Where API docs link to files of the repository from docs.rs, which has no other files.
const URL: &str = "https://github.com/kvwatch/kvwatch/";
/// In per cent. kvwatch and its engine count together, as they are one API.
const MIN_EXAMPLES: usize = 60;

/// The files with this extension in a directory and below it, with their text.
fn files(directory: &Path, extension: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|end| end == extension) {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
    found
}

/// The Rust files in a directory and below it, with their text.
fn programs(directory: &Path) -> Vec<(PathBuf, String)> {
    files(directory, "rs")
}

/// The Markdown files that readers see: the whole manual, and the pages at the top of each package.
fn documents() -> Vec<(PathBuf, String)> {
    let mut documents = files(&repository().join("docs"), "md");
    for folder in ["", "examples", "tests"].into_iter().chain(packages()) {
        for file in fs::read_dir(repository().join(folder)).unwrap() {
            let path = file.unwrap().path();
            // The README of `kvwatch` is a link to the one of the repository.
            if path.extension().is_some_and(|end| end == "md") && !path.is_symlink() {
                let text = fs::read_to_string(&path).unwrap();
                documents.push((path, text));
            }
        }
    }
    documents
}

/// The lines outside of blocks of code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The names under which GitHub links to the headings of a document.
fn anchors(text: &str) -> Vec<String> {
    let headings = prose(text).filter_map(|line| line.strip_prefix('#'));
    let anchor = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

/// What is wrong with a link in a document of this folder.
fn fault(link: &str, folder: &Path, text: &str) -> Option<String> {
    let (file, anchor) = link
        .split_once('#')
        .map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let path = match file.strip_prefix(URL) {
        // A view of the repository on its main branch.
        Some(view) => repository().join(view.split_once("/main/")?.1),
        None if file.contains("://") => return None,
        None => folder.join(file),
    };
    if !path.exists() {
        return Some(format!("{link}: there is no such file"));
    }
    let anchor = anchor?;
    let linked = if file.is_empty() {
        text.to_owned()
    } else {
        fs::read_to_string(path).unwrap()
    };
    let is_there = anchors(&linked).iter().any(|known| known == anchor);
    (!is_there).then(|| format!("{link}: there is no such heading"))
}

/// The targets of a document's inline links, such as `[text](target)`.
fn inline_links(text: &str) -> Vec<String> {
    let text = Vec::from_iter(prose(text)).join(" ");
    let links = text.split("](").skip(1);
    let links = links.filter_map(|rest| rest.split(')').next());
    links.map(|link| link.trim().to_owned()).collect()
}

/// The targets of reference links by their labels, from lines such as `[label]: target` in a page or a module's docs.
fn link_definitions(text: &str) -> BTreeMap<&str, &str> {
    let lines = prose(text).map(|line| line.trim_start_matches("//! "));
    let definitions = lines.filter_map(|line| line.strip_prefix('[')?.split_once("]: "));
    definitions.collect()
}

/// The targets of all links in a document.
fn links(text: &str) -> Vec<String> {
    let mut links = inline_links(text);
    links.extend(link_definitions(text).into_values().map(str::to_owned));
    links
}

#[test]
fn every_link_within_the_repository_leads_somewhere() {
    let mut faults = Vec::new();
    for (path, text) in documents() {
        let folder = path.parent().unwrap();
        let links = links(&text);
        let found = links.iter().filter_map(|link| fault(link, folder, &text));
        faults.extend(found.map(|fault| format!("{}: {fault}", path.display())));
    }
    for source in packages().flat_map(sources) {
        for (at, _) in source.text.match_indices(URL) {
            let end = |c: char| c.is_whitespace() || ")>\"`".contains(c);
            let link = source.text[at..].split(end).next().unwrap();
            let found = fault(link, Path::new("."), "");
            faults.extend(found.map(|fault| format!("{}: {fault}", source.path)));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn library_links_work_in_a_clone() {
    for (path, text) in files(&repository().join("docs/library"), "md") {
        let absolute = links(&text).into_iter().find(|link| link.starts_with(URL));
        assert_eq!(absolute, None, "{}", path.display());
    }
}

/// A relative link is dead in the API docs. A page that they include therefore uses references, and its module defines each
/// label first, which wins.
#[test]
fn guide_modules_define_the_labels_of_their_pages() {
    for (path, page) in files(&repository().join("adapters/src/guide"), "md") {
        let name = path.display();
        let is_relative = |link: &String| !link.starts_with('#') && !link.contains("://");
        let relative = inline_links(&page).into_iter().find(is_relative);
        assert_eq!(relative, None, "{name} must use a reference");

        let text = Vec::from_iter(prose(&page)).join(" ");
        let references = text.split("][").skip(1);
        let used = BTreeSet::from_iter(references.filter_map(|rest| rest.split(']').next()));
        let defined = BTreeSet::from_iter(link_definitions(&page).into_keys());
        assert_eq!(used, defined, "{name} must define the labels that it uses");

        // rustdoc does not check headings, so the module must name those of the page.
        let module = fs::read_to_string(path.with_extension("rs")).unwrap();
        let [in_page, in_module] = [&page, &module].map(|text| {
            let definitions = link_definitions(text).into_iter();
            Vec::from_iter(definitions.map(|(label, link)| (label, link.split('#').nth(1))))
        });
        assert_eq!(in_page, in_module, "{name} differs from its module");
    }
}

#[test]
fn every_program_in_a_document_is_compiled() {
    let tested = fs::read_to_string(repository().join("tests/support/lib.rs")).unwrap();
    let examples = programs(&repository().join("examples"));
    for (path, text) in documents() {
        // `rs` would be shown like `rust`, but not compiled.
        assert!(!text.contains("```rs\n"), "{}", path.display());
        // A block that does not compile alone must be a part of an example.
        for rest in text.split("```rust,ignore").skip(1) {
            let (part, _) = rest.split_once("```").unwrap();
            let is_shown = examples.iter().any(|(_, code)| code.contains(part));
            assert!(is_shown, "{}: no example has {part}", path.display());
        }
        let has_programs = text.contains("```rust");
        let name = path
            .strip_prefix(repository())
            .unwrap()
            .display()
            .to_string();
        let is_tested = tested.contains(&format!("../../{name}\"")) || name.starts_with("core/");
        assert!(
            !has_programs || is_tested,
            "{name} is missing in tests/support/lib.rs"
        );
        // rustdoc hides these lines, and GitHub does not.
        let blocks = text
            .split("\n```")
            .filter(|block| block.starts_with("rust"));
        let hidden = blocks
            .flat_map(str::lines)
            .find(|line| line.starts_with("# "));
        assert_eq!(hidden, None, "{name}");
    }
}

/// Without `-p`, Cargo sees only the default members, which have only the first examples.
#[test]
fn cargo_lines_name_their_package() {
    let examples = ["examples", "databases"].map(|folder| programs(&repository().join(folder)));
    let mut unnamed = Vec::new();
    for (path, text) in documents().into_iter().chain(examples.concat()) {
        for line in text.lines() {
            let has_any = |words: &[&str]| words.iter().any(|word| line.contains(word));
            let first = ["quickstart", "hello", "blocking", "tokio", "async_std"];
            let is_first = first
                .iter()
                .any(|name| line.contains(&format!("--example {name}")));
            if has_any(&["cargo run", "cargo bench"])
                && !is_first
                && !has_any(&[" -p ", "--manifest-path"])
            {
                unnamed.push(format!("{}: {line}", path.display()));
            }
        }
    }
    assert!(unnamed.is_empty(), "{unnamed:#?}");
}

/// Files whose `pub` items serve the source crates, and are hidden from the API.
const HIDDEN: [&str; 3] = [
    "adapters/src/receives/",
    "adapters/src/thread_waker.rs",
    "core/src/hidden.rs",
];

/// The public items of a package that have documentation of their own, and those of them that have an
/// example. `pub` means public: the lint `unreachable_pub` sees to that.
fn examples(package: &str) -> (usize, usize) {
    let (mut items, mut with_example) = (0, 0);
    for source in sources(package) {
        if HIDDEN.iter().any(|hidden| source.path.starts_with(hidden)) {
            continue;
        }
        let (mut has_example, mut is_hidden) = (false, false);
        for line in source.text.lines().map(str::trim) {
            if line.starts_with("mod tests") {
                break;
            }
            has_example |= line.starts_with("/// ```");
            is_hidden |= line == "#[doc(hidden)]";
            let kinds = ["fn", "struct", "enum", "trait"];
            let is_item = || kinds.iter().any(|kind| definition(line, kind).is_some());
            if line.starts_with("pub ") && is_item() && !is_hidden {
                items += 1;
                with_example += usize::from(has_example);
            }
            let is_attached =
                line.starts_with("///") || line.starts_with("#[") || line.starts_with("//");
            has_example &= is_attached;
            is_hidden &= is_attached;
        }
    }
    (items, with_example)
}

#[test]
fn most_public_items_have_an_example() {
    for packages in [&["adapters", "core"][..], &["etcd"]] {
        let counts: Vec<_> = packages.iter().copied().map(examples).collect();
        let items: usize = counts.iter().map(|counts| counts.0).sum();
        let with_example: usize = counts.iter().map(|counts| counts.1).sum();
        let share = 100 * with_example / items;
        println!("{packages:?}: {with_example} of {items} public items have an example, {share} %");
        assert!(
            share >= MIN_EXAMPLES,
            "at least {MIN_EXAMPLES} % should have one"
        );
    }
}
