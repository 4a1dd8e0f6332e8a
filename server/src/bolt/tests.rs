use std::collections::BTreeMap;
use std::io;

use super::page::PAGE;
use super::*;
use crate::error::AnyError;

impl Source for Vec<u8> {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let found = self.get(offset as usize..offset as usize + bytes.len());
        let found = found.ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.copy_from_slice(found);
        Ok(())
    }
}

type Content = BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>;

/// A file with small nodes, so that it has many.
fn written(content: &Content) -> Vec<u8> {
    written_with(PAGE / 2, content)
}

fn written_with(node_bytes: usize, content: &Content) -> Vec<u8> {
    let extent = |keys: &BTreeMap<Vec<u8>, Vec<u8>>| {
        let mut extent = Extent::default();
        keys.iter()
            .for_each(|(key, value)| extent.add(key.len(), value.len()));
        extent
    };
    let extents: Vec<_> = content.values().map(extent).collect();
    let layout = Layout::with_nodes_of(node_bytes, &extents);
    let mut file = Vec::new();
    let output = &mut |bytes: &[u8]| {
        file.extend_from_slice(bytes);
        Ok(())
    };
    let mut writer = Writer::new(layout, output).unwrap();
    for (name, keys) in content {
        writer.begin_bucket(name).unwrap();
        for (key, value) in keys {
            writer.put(key, value).unwrap();
        }
    }
    writer.finish().unwrap();
    assert_eq!(file.len() as u64, layout.bytes());
    file
}

/// The keys of each bucket.
type Found = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// Reads all of a file. Counts the bytes that it hands out.
fn read(file: &Vec<u8>) -> Result<(Found, usize), AnyError> {
    let reader = Reader::open(file, file.len() as u64)?;
    let (mut all, mut read) = (BTreeMap::new(), 0);
    for (name, bucket) in reader.buckets()? {
        let mut keys = BTreeMap::new();
        reader.visit(&bucket, &mut |key, value| {
            read += key.len() + value.len();
            keys.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        all.insert(name, keys);
    }
    Ok((all, read))
}

fn random(rng: &mut fastrand::Rng, keys: usize) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let bytes = |rng: &mut fastrand::Rng, length: usize| -> Vec<u8> {
        std::iter::repeat_with(|| rng.u8(..)).take(length).collect()
    };
    let mut all = BTreeMap::new();
    for number in 0..keys as u64 {
        // Some values take several pages.
        let length = [0, 10, 100, 5000, 20_000][rng.usize(..30).saturating_sub(25)];
        let extra = rng.usize(..20);
        let key = [&number.to_be_bytes()[..], &bytes(rng, extra)].concat();
        all.insert(key, bytes(rng, length));
    }
    all
}

fn content(rng: &mut fastrand::Rng) -> Content {
    BTreeMap::from([
        ("empty", BTreeMap::new()),
        ("few", random(rng, 3)),
        ("many", random(rng, 2000)),
        ("most", random(rng, 30_000)),
    ])
}

#[test]
fn reads_what_was_written() {
    let content = content(&mut fastrand::Rng::with_seed(1));
    let (found, _) = read(&written(&content)).unwrap();
    assert_eq!(found.len(), content.len());
    for (name, keys) in &content {
        assert!(found[name.as_bytes()] == *keys, "{name}");
    }
}

#[test]
fn layouts_hold_any_lengths_of_keys_and_values() {
    let rng = &mut fastrand::Rng::with_seed(4);
    for _ in 0..200 {
        let [key, value] = [(); 2].map(|()| 1 << rng.usize(..15));
        let keys = (0..rng.u8(..100)).map(|number| {
            let key = vec![number; rng.usize(key / 2..=key) + 1];
            (key, vec![0; rng.usize(value / 2..=value)])
        });
        let content = BTreeMap::from([("keys", keys.collect())]);
        let file = written_with(1 << rng.usize(6..17), &content);
        assert!(read(&file).unwrap().0[&b"keys"[..]] == content["keys"]);
    }
}

#[test]
fn wrong_page_lengths_are_refused_before_reading() {
    let content = BTreeMap::from([("many", random(&mut fastrand::Rng::with_seed(5), 2000))]);
    let mut file = written(&content);
    // The number of further pages of the first leaf.
    file[2 * PAGE + 12] ^= 0x40;
    assert_eq!(read(&file).unwrap_err().to_string(), "page 2 is damaged");
}

#[test]
fn truncated_files_are_refused() {
    let content = BTreeMap::from([("many", random(&mut fastrand::Rng::with_seed(2), 500))]);
    let file = written(&content);
    for length in (0..file.len()).step_by(509) {
        let error = read(&file[..length].to_vec()).unwrap_err().to_string();
        let is_named = error.contains("truncated") || error.contains("does not begin");
        assert!(is_named, "{length}: {error}");
    }
}

/// `MUTATIONS=n` tries any number.
#[test]
fn damaged_files_take_no_more_than_their_length() {
    let mutations = std::env::var("MUTATIONS").map_or(1000, |count| count.parse().unwrap());
    let rng = &mut fastrand::Rng::with_seed(3);
    let content = BTreeMap::from([("few", random(rng, 3)), ("many", random(rng, 400))]);
    let file = written(&content);
    // Free pages, and those within a large node, do not begin with their number.
    let is_node = |page: &usize| file[page * PAGE..].starts_with(&(*page as u64).to_le_bytes());
    let nodes: Vec<usize> = (2..file.len() / PAGE).filter(is_node).collect();
    let mut refused = 0;
    for _ in 0..mutations {
        let mut damaged = file.clone();
        for _ in 0..=rng.usize(..3) {
            // Mostly where nodes begin, as values may be anything.
            let page = nodes[rng.usize(..nodes.len())] * PAGE;
            let most = [64, PAGE][rng.usize(..4) / 3];
            let at = page + rng.usize(..most);
            match rng.usize(..4) {
                0 => damaged[at] = rng.u8(..),
                1 => damaged[at] ^= 1 << rng.usize(..8),
                2 => damaged[at..][..4].fill([0, 0xff][rng.usize(..2)]),
                _ => {
                    let other = rng.usize(2..file.len() / PAGE) * PAGE;
                    damaged.copy_within(other..other + PAGE, page);
                }
            }
        }
        match read(&damaged) {
            Ok((_, read)) => assert!(read <= 2 * file.len(), "{read}"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > mutations / 4, "{refused} of {mutations}");
}
