//! Addresses and origins, which restrict access only in comparison with others.

use std::net::IpAddr;

use super::setting::Setting;
use crate::config::listen_address::{ListenAddress, Place};

const CLIENTS: &str = "listen-client-urls";
/// The server's own name for it, which a file does not replace.
const LISTEN: &str = "listen";

/// Finds a setting of `sources` that admits fewer clients than the one in `file` that replaces it.
pub(super) fn widened<'s>(sources: &'s [Vec<Setting>], file: &[Setting]) -> Option<&'s Setting> {
    let settings = || sources.iter().flatten();
    let is_wider = |name: &str| {
        let (old, mut new) = (entries(settings(), name), entries(file, name));
        if name == CLIENTS {
            new.extend(entries(file, LISTEN));
            if new.is_empty() {
                new.push("localhost:2379".to_owned());
            }
        }
        let admits = |old: &String, new: &String| match name {
            "cors" => old == "*" || old == new,
            _ => reaches_as_far(old, new),
        };
        let is_new = |new| !old.iter().any(|old| admits(old, new));
        !old.is_empty() && new.iter().any(is_new)
    };
    let has_listen = !entries(settings(), LISTEN).is_empty();
    settings().find(|setting| match &*setting.name {
        CLIENTS => !has_listen && is_wider(CLIENTS),
        name @ ("cors" | "listen-metrics-urls") => is_wider(name),
        _ => false,
    })
}

/// The entries of all lists with this name.
fn entries<'s>(settings: impl IntoIterator<Item = &'s Setting>, name: &str) -> Vec<String> {
    let lists = settings.into_iter().filter(|setting| setting.name == name);
    let lists: Vec<_> = lists.map(Setting::text).collect();
    let entries = lists.iter().flat_map(|list| list.split(','));
    let entries = entries.map(|entry| entry.trim().trim_end_matches('/').to_owned());
    entries.filter(|entry| !entry.is_empty()).collect()
}

/// Whether every client of the address `new` could also use `old`. Ports make no difference.
fn reaches_as_far(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(new)) = (old.parse::<ListenAddress>(), new.parse::<ListenAddress>()) else {
        return true;
    };
    let loses_tls = old.has_tls == Some(true) && new.has_tls == Some(false);
    match (reach(old.place), reach(new.place)) {
        (_, Reach::User) => true,
        _ if loses_tls => false,
        (Reach::Everywhere, _) | (Reach::Host(_), Reach::Machine) => true,
        (old, new) => old == new,
    }
}

/// Who can connect to an address.
#[derive(PartialEq)]
enum Reach {
    User,
    Machine,
    Host(String),
    Everywhere,
}

fn reach(place: Place) -> Reach {
    let of_ip = |ip: IpAddr| match ip {
        _ if ip.is_loopback() => Reach::Machine,
        _ if ip.is_unspecified() => Reach::Everywhere,
        _ => Reach::Host(ip.to_string()),
    };
    match place {
        Place::Unix(_) => Reach::User,
        Place::Tcp(address) => of_ip(address.ip()),
        Place::Named(name, _) if name == "localhost" => Reach::Machine,
        Place::Named(name, _) => Reach::Host(name),
        Place::Everywhere(_) => Reach::Everywhere,
    }
}
