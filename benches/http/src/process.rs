//! A server's process, with its CPU time and its memory.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use tempfile::TempDir;

use crate::Result;

const NGINX: &str = r#"
load_module /usr/lib/nginx/modules/ngx_nchan_module.so;
daemon off;
pid nginx.pid;
worker_processes 1;
events { worker_connections 11000; }
http {
    access_log off;
    keepalive_requests 100000000;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    server {
        listen 127.0.0.1:PORT;
        nchan_channel_id key;
        location = /publish { nchan_publisher; nchan_message_buffer_length 1024; }
        location = /v1/watch { nchan_subscriber eventsource; nchan_subscriber_first_message newest; }
    }
}
"#;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Kvwatch { keys: usize },
    Axum,
    Nchan,
}

pub(crate) struct Server {
    pub(crate) port: u16,
    child: Child,
    _directory: Option<TempDir>,
}

impl Server {
    pub(crate) fn start(kind: Kind) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        match kind {
            Kind::Kvwatch { keys } => command.args(["serve", "kvwatch", &keys.to_string()]),
            Kind::Axum => command.args(["serve", "axum"]),
            Kind::Nchan => return Self::nginx(),
        };
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let mut port = String::new();
        BufReader::new(child.stdout.take().ok_or("no pipe")?).read_line(&mut port)?;
        Ok(Self {
            port: port.trim().parse()?,
            child,
            _directory: None,
        })
    }

    fn nginx() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        fs::write(
            directory.path().join("nginx.conf"),
            NGINX.replace("PORT", &port.to_string()),
        )?;
        let mut nginx = Command::new("/usr/sbin/nginx");
        nginx
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(directory.path());
        let server = Self {
            port,
            child: nginx
                .spawn()
                .map_err(|error| format!("nginx: {error}; install nginx-light"))?,
            _directory: Some(directory),
        };
        for _ in 0..100 {
            thread::sleep(Duration::from_millis(100));
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return Ok(server);
            }
        }
        Err("nginx does not start: install libnginx-mod-nchan".into())
    }

    /// The sum of some fields of `/proc/PID/stat`, counted from 1, over the process and its children.
    fn stat(&self, wanted: &[usize]) -> Result<f64> {
        let (own, mut sum) = (self.child.id().to_string(), 0.0);
        for entry in fs::read_dir("/proc")?.flatten() {
            let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            let after_name = stat.rsplit_once(") ").unwrap_or_default().1;
            let fields = Vec::from_iter(after_name.split(' '));
            let is_process = entry.file_name().to_string_lossy().parse::<u32>().is_ok();
            if is_process && (entry.file_name() == *own || fields.get(1) == Some(&&*own)) {
                for field in wanted {
                    sum += fields[field - 3].parse::<f64>()?;
                }
            }
        }
        Ok(sum)
    }

    /// In user space and in the kernel.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        Ok(self.stat(&[14, 15])? / 100.0)
    }

    /// With pages of 4 KiB.
    pub(crate) fn resident_kib(&self) -> Result<f64> {
        Ok(self.stat(&[24])? * 4.0)
    }
}

impl Drop for Server {
    /// Unlike `Child::kill`, SIGTERM lets nginx stop its worker.
    fn drop(&mut self) {
        let kill = format!("kill {}", self.child.id());
        drop(Command::new("sh").args(["-c", &kill]).status());
        drop(self.child.wait());
    }
}
