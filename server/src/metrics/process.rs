//! The metrics of the process, which Linux has. Elsewhere they are left out.

use std::fs;

use kvwatch_http::admission::open_files;
use prometheus::{Counter, Gauge, Result};

use super::scrape::Scrape;

/// The ticks of a second in `/proc`, on every machine of today.
const TICKS: f64 = 100.0;

pub(super) fn write(scrape: &mut Scrape) -> Result<()> {
    if let Some(bytes) = memory("VmRSS:") {
        let help = "Resident memory size in bytes.";
        scrape.gauge("process_resident_memory_bytes", help, bytes)?;
    }
    if let Some(bytes) = memory("VmSize:") {
        let help = "Virtual memory size in bytes.";
        scrape.gauge("process_virtual_memory_bytes", help, bytes)?;
    }
    if let Some((processor, start)) = times() {
        let help = "Total user and system CPU time spent in seconds.";
        let counter = Counter::new("process_cpu_seconds_total", help)?;
        counter.inc_by(processor);
        scrape.add(&counter);
        let help = "Start time of the process since unix epoch in seconds.";
        let gauge = Gauge::new("process_start_time_seconds", help)?;
        gauge.set(start);
        scrape.add(&gauge);
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        let help = "Number of open file descriptors.";
        scrape.gauge("process_open_fds", help, open.count() as u64)?;
        let help = "Maximum number of open file descriptors.";
        scrape.gauge("process_max_fds", help, open_files::limit())?;
    }
    Ok(())
}

/// A line of `/proc/self/status`, in bytes.
fn memory(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(1024 * kibibytes)
}

/// The time on processors, and when the process began.
fn times() -> Option<(f64, f64)> {
    let status = fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program, in brackets, may have spaces.
    let rest = status.rsplit_once(") ")?.1;
    let field = |nth: usize| rest.split(' ').nth(nth)?.parse::<f64>().ok();
    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot = system
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?;
    let boot: f64 = boot.parse().ok()?;
    Some(((field(11)? + field(12)?) / TICKS, boot + field(19)? / TICKS))
}
