//! The machine of a run: how it is prepared, and what the report says about it.

use std::fs::{self, File};
use std::io::Write as _;
use std::thread;

/// Linux keeps idle cores awake while a process holds this file open with a latency of 0. `cyclictest` does the same.
const LATENCY_REQUEST: &str = "/dev/cpu_dma_latency";

#[derive(Debug)]
pub(crate) struct Machine {
    latency_request: Option<File>,
    start: Option<Ticks>,
}

impl Machine {
    /// Keeps idle cores awake until the drop, if this user may. A virtual machine gives a sleeping core back to its
    /// host, and the time to get it again would hide every difference between the peers.
    pub(crate) fn prepare() -> Self {
        let request = || {
            let mut file = File::options().write(true).open(LATENCY_REQUEST)?;
            file.write_all(&0_i32.to_ne_bytes()).map(|()| file)
        };
        Self {
            latency_request: request().ok(),
            start: Ticks::now(),
        }
    }

    /// The cores, and the conditions since [`prepare`](Self::prepare), as far as the system tells.
    pub(crate) fn describe(&self) -> String {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let model = model().map_or(String::new(), |model| format!(" of an {model}"));
        let idle = match self.latency_request {
            Some(_) => "Idle cores stayed awake",
            None => "Idle cores could sleep, because the run could not write",
        };
        let mut text = format!("{cores} cores{model}.\n{idle} (`{LATENCY_REQUEST}`).");
        if let Some((start, end)) = self.start.zip(Ticks::now()) {
            let share = 100.0 * (end.stolen - start.stolen) / (end.all - start.all).max(1.0);
            text += &format!(" The host took {share:.0} % of the CPU time.");
        }
        text
    }
}

fn model() -> Option<String> {
    let about = fs::read_to_string("/proc/cpuinfo").ok()?;
    about.lines().find_map(|line| {
        let (name, model) = line.split_once(':')?;
        (name.trim() == "model name").then(|| model.trim().to_owned())
    })
}

/// The CPU time since the boot, and the part of it that the host of a virtual machine has taken.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    all: f64,
    stolen: f64,
}

impl Ticks {
    fn now() -> Option<Self> {
        let stat = fs::read_to_string("/proc/stat").ok()?;
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = fields.map_while(|field| field.parse().ok()).collect();
        Some(Self {
            all: ticks.iter().sum(),
            stolen: *ticks.get(7)?,
        })
    }
}
