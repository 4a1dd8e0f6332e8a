//! A server with all its ports open, and a proxy in front of it.

use tempfile::TempDir;

use super::process::{ServerProcess, free_port};

/// Every address at which a client can reach one store. Its fixed user is `root:secret`.
#[derive(Debug)]
pub struct Entrances {
    /// Serves gRPC and JSON.
    pub server: ServerProcess,
    /// Serves gRPC and JSON too.
    pub proxy: ServerProcess,
    /// The address of `--ui`.
    pub page: String,
    /// The addresses of `--listen-metrics-urls`: the server's and the proxy's.
    pub metrics: [String; 2],
    _users: TempDir,
}

impl Entrances {
    /// Starts the server and the proxy, both with these arguments.
    ///
    /// # Panics
    /// If one of them does not start.
    #[must_use]
    pub fn start(program: &str, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a directory");
        let users = folder.path().join("users");
        std::fs::write(&users, "root:secret\n").expect("a file");
        let users = format!("--user-file={}", users.display());
        let [page, metrics @ ..] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let [of_server, of_proxy] = metrics
            .each_ref()
            .map(|address| format!("--listen-metrics-urls=http://{address}"));
        let own = [&users, &of_server, "--ui", &page, "--bcrypt-cost=4"];
        let server = ServerProcess::start(program, &[&own[..], arguments].concat());
        let url = format!("http://{}", server.address());
        let arguments = [&[&of_proxy[..]], arguments].concat();
        let proxy = ServerProcess::start_proxy_as("root:secret", program, &url, &arguments);
        Self {
            server,
            proxy,
            page,
            metrics,
            _users: folder,
        }
    }

    /// The addresses that serve etcd's API.
    #[must_use]
    pub fn apis(&self) -> [&str; 2] {
        [self.server.address(), self.proxy.address()]
    }

    /// Every address, with a request that succeeds there without a login.
    #[must_use]
    pub fn all(&self) -> [(&str, &'static str); 5] {
        [
            (self.server.address(), "GET /version"),
            (self.proxy.address(), "GET /version"),
            (&self.page, "GET /page.css"),
            (&self.metrics[0], "GET /metrics"),
            (&self.metrics[1], "GET /metrics"),
        ]
    }
}
