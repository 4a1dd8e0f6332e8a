//! The options as the command line, the environment and a file set them together.

use std::ffi::OsString;

use clap::CommandFactory as _;

use super::CommandLine;
use crate::config::sources;

/// The command line that these settings come to, and the notes.
fn complete(
    words: &[&str],
    variables: &[(&str, &str)],
) -> Result<(CommandLine, Vec<String>), String> {
    let command = CommandLine::command();
    let words = ["kvwatch-server"].iter().chain(words);
    let variables = variables
        .iter()
        .map(|(name, value)| (name.into(), value.into()));
    let completed = sources::complete(words.map(OsString::from).collect(), variables, &command)?;
    match CommandLine::read_completed(&completed) {
        Ok(line) => Ok((line, completed.notes)),
        Err(error) => {
            let error = error.to_string();
            Err(format!("{error}{}", completed.places_in(&error)))
        }
    }
}

fn data(line: &CommandLine) -> &str {
    line.serve.data.as_ref().unwrap().to_str().unwrap()
}

/// The flags of the static pod that kubeadm writes: those of all its releases.
const KUBEADM: &[&str] = &[
    "--advertise-client-urls=https://10.0.0.2:2379",
    "--cert-file=/etc/kubernetes/pki/etcd/server.crt",
    "--client-cert-auth=true",
    "--data-dir=/var/lib/etcd",
    "--experimental-initial-corrupt-check=true",
    "--experimental-watch-progress-notify-interval=5s",
    "--feature-gates=InitialCorruptCheck=true",
    "--initial-advertise-peer-urls=https://10.0.0.2:2380",
    "--initial-cluster=node=https://10.0.0.2:2380",
    "--key-file=/etc/kubernetes/pki/etcd/server.key",
    "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.2:2379",
    "--listen-metrics-urls=http://127.0.0.1:2381",
    "--listen-peer-urls=https://10.0.0.2:2380",
    "--name=node",
    "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt",
    "--peer-client-cert-auth=true",
    "--peer-key-file=/etc/kubernetes/pki/etcd/peer.key",
    "--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
    "--snapshot-count=10000",
    "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
];

#[test]
fn reads_the_command_line_of_kubeadm() {
    let (line, notes) = complete(KUBEADM, &[]).unwrap();
    assert_eq!(data(&line), "/var/lib/etcd");
    let options = &line.serve;
    assert_eq!(options.progress_interval.as_secs(), 5);
    assert_eq!(options.advertise_client_urls, ["https://10.0.0.2:2379"]);
    assert!(options.client_ca.is_some() && options.cert.is_some() && options.key.is_some());
    assert_eq!(
        (&*line.serve.name, line.serve.addresses().len()),
        ("node", 2)
    );
    assert_eq!(notes.len(), 1, "{notes:?}");
    assert!(notes[0].contains("--peer-cert-file") && notes[0].contains("--snapshot-count"));
}

#[test]
fn command_line_counts_before_our_variables_and_etcds() {
    let variables = [
        ("ETCD_DATA_DIR", "etcd"),
        ("ETCD_MAX_TXN_OPS", " 5\r"),
        ("ETCD_NAME", ""),
        ("KVWATCH_DATA", "ours"),
        ("KVWATCH_SKIP_VERIFY", "Yes"),
        ("KVWATCH_ACCEPT_LOSS", "FALSE"),
        ("KVWATCH_USER", "root:secret"),
        ("KVWATCH_SERVICE_HOST", "10.0.0.1"),
        ("ETCD_PORT_2379_TCP", "tcp://10.0.0.1:2379"),
        ("ETCD_UNKNOWN", "1"),
    ];
    let (line, notes) = complete(&[], &variables).unwrap();
    assert_eq!(data(&line), "ours");
    let options = &line.serve;
    assert!(options.skip_verify && !options.accept_loss);
    assert_eq!((options.max_txn_ops, &*line.serve.name), (5, "kvwatch"));
    assert_eq!(notes, ["ETCD_UNKNOWN are no options of the server"]);
    let (line, _) = complete(&["-data-dir", "line", "--skip-verify=false"], &variables).unwrap();
    assert_eq!((data(&line), line.serve.skip_verify), ("line", false));
}

#[test]
fn first_source_decides_on_logins_by_certificate() {
    let logs_in = |words: &[&str], variables: &[(&str, &str)]| {
        let words = [&["--data=d", "--cert=c", "--key=k"], words].concat();
        !complete(&words, variables)
            .unwrap()
            .0
            .serve
            .ignores_certificate_names
    };
    let ca = ("ETCD_TRUSTED_CA_FILE", "ca");
    let on = ("ETCD_CLIENT_CERT_AUTH", "true");
    let off = ("ETCD_CLIENT_CERT_AUTH", "false");
    assert!(!logs_in(&[], &[ca]));
    assert!(logs_in(&[], &[ca, on]));
    assert!(!logs_in(&["--client-cert-auth=false"], &[ca, on]));
    assert!(logs_in(&["--client-cert-auth"], &[ca, off]));
    assert!(logs_in(&["--client-ca=own"], &[ca, off]));
    assert!(!logs_in(
        &["--trusted-ca-file=ca"],
        &[("KVWATCH_CLIENT_CA", "own")]
    ));
}

#[test]
fn every_flag_has_a_variable() {
    let command = CommandLine::command();
    let flags = command.get_arguments().filter_map(clap::Arg::get_long);
    for flag in flags.filter(|flag| !flag.starts_with("config")) {
        let variable = format!("KVWATCH_{}", flag.replace('-', "_").to_uppercase());
        let words = vec!["kvwatch-server".into()];
        let set = sources::complete(words, [(variable.into(), "1".into())], &command);
        let word = set.unwrap().words.remove(1).into_string().unwrap();
        assert!(word.starts_with(&format!("--{flag}")), "{word}");
    }
}

#[test]
fn file_replaces_etcds_flags_and_variables() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("etcd.yaml");
    let text = "\u{feff}# The store\r\nname: 7\r\ndata-dir: /file\r\nmax-txn-ops: 64\r\nlog-outputs: [stderr]\r\n\
                client-transport-security:\r\n  cert-file: c\r\n  key-file: k\r\n  client-cert-auth: true\r\n  \
                trusted-ca-file: ca\r\npeer-transport-security:\r\n  cert-file: p\r\n";
    std::fs::write(&file, text).unwrap();
    let path = file.to_str().unwrap();
    let variables = [("ETCD_CONFIG_FILE", path), ("ETCD_DATA_DIR", "variable")];
    let line = ["--max-txn-ops=5", "--max-watches-per-stream=9"];
    let (line, notes) = complete(&line, &variables).unwrap();
    let options = &line.serve;
    assert_eq!((data(&line), &*line.serve.name), ("/file", "7"));
    assert_eq!(
        (options.max_txn_ops, options.max_watches_per_stream),
        (64, 9)
    );
    assert!(options.client_ca.is_some());
    assert!(
        notes[0].starts_with("--max-txn-ops, ETCD_DATA_DIR have no effect"),
        "{notes:?}"
    );
    for (text, said) in [
        ("data-dirr: /file", "'--data-dir'"),
        ("max-txn-ops: many", "is set by max-txn-ops in "),
        ("data-dir: {a: 1}", "needs one value"),
        ("- a", "is not YAML of the form"),
        (
            "client-transport-security:\n  client-cert-auth: perhaps",
            "write true or false",
        ),
    ] {
        std::fs::write(&file, text).unwrap();
        let refused = complete(&["--config", path], &[]).unwrap_err();
        assert!(refused.contains(said), "{text}: {refused}");
    }
    let missing = complete(&["--config=missing"], &[]).unwrap_err();
    assert!(
        missing.starts_with("cannot read the options in missing"),
        "{missing}"
    );
}

#[test]
fn refuses_what_the_server_would_not_do() {
    for (word, said) in [
        (
            "--initial-cluster=a=http://a:1,b=http://b:1",
            "has 2 members",
        ),
        ("--client-cert-allowed-cn=a", "a CA of their own"),
        ("--discovery=http://d", "leave it out"),
        ("--client-cert-auth", "--trusted-ca-file"),
        ("--auto-compaction-retention=soon", "a time, such as 5m"),
        ("--max-txn-op=5", "--max-txn-ops"),
    ] {
        let refused = complete(&["--data=d", word], &[]).unwrap_err();
        assert!(refused.contains(said), "{word}: {refused}");
    }
    let fine = [
        "--data=d",
        "--auto-tls=false",
        "--discovery=",
        "--proxy=off",
    ];
    complete(&fine, &[]).unwrap();
}

#[test]
fn large_durations_in_files_count_nanoseconds() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let millis = |line: &CommandLine| line.serve.progress_interval().as_millis();
    for (text, expected) in [
        (
            "experimental-watch-progress-notify-interval: 5000000000",
            5000,
        ),
        ("watch-progress-notify-interval: 5e+09", 5000),
        ("watch-progress-notify-interval: 5s", 5000),
        ("watch-progress-notify-interval: 5", 5000),
        ("watch-progress-notify-interval: 999999", 999_999_000),
        ("watch-progress-notify-interval: 1000000", 100),
        ("watch-progress-notify-interval: 0", 600_000),
        ("watch-progress-notify-interval: -1", 600_000),
        ("progress-interval: 5", 5000),
    ] {
        std::fs::write(&file, text).unwrap();
        let words = ["--data=d", "--config", file.path().to_str().unwrap()];
        let (line, notes) = complete(&words, &[]).unwrap();
        assert_eq!(millis(&line), expected, "{text}");
        assert_eq!(notes.is_empty(), expected != 100, "{notes:?}");
    }
    for (flag, expected) in [
        ("--watch-progress-notify-interval=5", 5000),
        ("--watch-progress-notify-interval=0s", 600_000),
        ("--progress-interval=0.05", 50),
    ] {
        let (line, _) = complete(&["--data=d", flag], &[]).unwrap();
        assert_eq!(millis(&line), expected, "{flag}");
    }
}

#[test]
fn notes_name_the_unused_settings_of_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "data-dir: file\npeer-transport-security:\n  cert-file: c";
    std::fs::write(&file, text).unwrap();
    let words = ["--data=line", "--config", file.path().to_str().unwrap()];
    let (line, notes) = complete(&words, &[]).unwrap();
    assert_eq!(data(&line), "line");
    let names = notes.iter().map(|note| note.split(' ').next().unwrap());
    assert_eq!(
        names.collect::<Vec<_>>(),
        ["peer-transport-security.cert-file", "data-dir"]
    );
}

#[test]
fn only_etcds_settings_have_a_default_directory() {
    let (line, _) = complete(&[], &[("ETCD_SNAPSHOT_COUNT", "5")]).unwrap();
    assert_eq!(data(&line), "default.etcd");
    let refused = complete(&["--history=5"], &[]).unwrap_err();
    assert!(refused.contains("--data"), "{refused}");
    // An empty store in another directory would look like lost data.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "name: a").unwrap();
    complete(
        &["--data-dir=d", "--config", file.path().to_str().unwrap()],
        &[],
    )
    .unwrap_err();
}

#[test]
fn flag_without_value_swallows_no_other_flag() {
    let (line, _) = complete(&["--ui", "--data=d", "--logger", "--auto-tls"], &[]).unwrap();
    assert!(line.serve.ui.ui.is_some() && line.serve.http.auto_tls);
    complete(&["--config", "--data=d"], &[]).unwrap_err();
}

#[test]
fn leaves_commands_and_questions_alone() {
    let command = CommandLine::command();
    let words = ["kvwatch-server", "scrub", "--data", "d"].map(OsString::from);
    let variables = [("KVWATCH_DATA".into(), "other".into())];
    let completed = sources::complete(words.to_vec(), variables, &command);
    assert_eq!(completed.unwrap().words, words);
    // Wrong settings do not keep the help from being shown.
    let words = ["kvwatch-server", "--discovery=d", "--help"].map(OsString::from);
    let completed = sources::complete(words.to_vec(), [], &command);
    assert_eq!(completed.unwrap().words, words);
}
