//! CPU time of other processes, from Linux's `/proc`.

use std::fs;

use anyhow::{Context, Result};

/// Clock ticks of a second in `/proc`, the same on every Linux.
const TICKS_A_SECOND: f64 = 100.0;

/// What some processes used so far.
#[derive(Clone, Debug, Default)]
pub struct Processes {
    by_id: Vec<Usage>,
}

/// What one process used.
#[derive(Clone, Debug)]
pub struct Usage {
    /// Its id.
    pub pid: u32,
    /// Seconds, user and system.
    pub cpu_seconds: f64,
}

impl Processes {
    /// What they used so far.
    ///
    /// # Errors
    /// When one of them does not run.
    pub fn read(pids: &[u32]) -> Result<Self> {
        let by_id = pids.iter().map(|pid| Usage::read(*pid));
        Ok(Self {
            by_id: by_id.collect::<Result<_>>()?,
        })
    }

    /// What was used between two readings of the same processes.
    ///
    /// # Errors
    /// When one of them was not read before.
    pub fn since(&self, before: &Self) -> Result<Vec<Usage>> {
        self.by_id
            .iter()
            .map(|now| {
                let earlier = before.by_id.iter().find(|usage| usage.pid == now.pid);
                let earlier = earlier.context("a process that was not there before")?;
                Ok(Usage {
                    cpu_seconds: now.cpu_seconds - earlier.cpu_seconds,
                    ..now.clone()
                })
            })
            .collect()
    }
}

impl Usage {
    fn read(pid: u32) -> Result<Self> {
        let of = |name: &str| {
            let path = format!("/proc/{pid}/{name}");
            fs::read_to_string(&path).with_context(|| path.clone())
        };
        let stat = of("stat")?;
        // The name of the program, in parentheses, may hold blanks.
        let (_, fields) = stat.rsplit_once(')').context("/proc: no program name")?;
        let ticks = fields.split_whitespace().skip(11).take(2);
        let ticks = ticks.map(|field| field.parse::<f64>().context("/proc: no number"));
        let cpu_seconds = ticks.sum::<Result<f64>>()? / TICKS_A_SECOND;
        Ok(Self { pid, cpu_seconds })
    }
}
