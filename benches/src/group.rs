//! Comparison groups: the cases of a group run in interleaved rounds, so that disturbances by the
//! machine affect all of them alike.

use std::collections::HashMap;

use crate::jobs::Job;
use crate::peers::Peers;
use crate::row::{Estimate, Row, RowSpec, Verdict};

/// A peer and the job that it runs.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// The peer's name, unless the group has more than one case of this peer.
    pub(crate) label: String,
    pub(crate) peer: &'static str,
    pub(crate) job: Job,
}

/// Cases that are compared, and the rows that show them.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) workload: &'static str,
    pub(crate) cases: Vec<Case>,
    pub(crate) rows: Vec<RowSpec>,
    /// The readings of each round so far, by the case's label.
    readings: HashMap<String, Vec<Vec<f64>>>,
    rounds: usize,
}

impl Group {
    /// A case of the same job for each of these peers.
    pub(crate) fn new(workload: &'static str, job: &Job, peers: &[&'static str]) -> Self {
        let group = Self {
            workload,
            cases: Vec::new(),
            rows: Vec::new(),
            readings: HashMap::new(),
            rounds: 0,
        };
        peers
            .iter()
            .fold(group, |group, peer| group.case(*peer, peer, job.clone()))
    }

    pub(crate) fn case(mut self, label: impl Into<String>, peer: &'static str, job: Job) -> Self {
        self.cases.push(Case {
            label: label.into(),
            peer,
            job,
        });
        self
    }

    pub(crate) fn row(mut self, row: RowSpec) -> Self {
        self.rows.push(row);
        self
    }

    /// Adds the row, and a second one without goals for another configuration of kvwatch.
    pub(crate) fn row_and_variant(self, row: RowSpec, variant: &'static str, job: &Job) -> Self {
        let name = format!("{}; {variant}", row.name);
        let second = RowSpec::new(name, row.unit, variant).reading(row.reading);
        self.case(variant, variant, job.clone())
            .row(row)
            .row(second)
    }

    /// Whether the name of a row contains this text.
    pub(crate) fn has_row(&self, text: &str) -> bool {
        self.rows.iter().any(|row| row.name.contains(text))
    }

    /// Whether the summary shows one of its rows.
    pub(crate) fn has_headline(&self) -> bool {
        self.rows.iter().any(|row| row.headline.is_some())
    }

    /// Runs one more round. `run_case` runs the case with an index once and returns its readings.
    pub(crate) fn run_round(
        &mut self,
        peers: &Peers,
        run_case: impl Fn(usize) -> Result<Vec<f64>, String>,
    ) -> Result<(), String> {
        // Each round starts with the next case, so that none is always first.
        let order = self.cases.iter().enumerate().cycle().skip(self.rounds);
        for (index, case) in order.take(self.cases.len()) {
            if peers.contains(case.peer) && self.shows(case) {
                let rounds = self.readings.entry(case.label.clone()).or_default();
                rounds.push(run_case(index)?);
            }
        }
        self.rounds += 1;
        Ok(())
    }

    /// The rows, with the readings of all rounds so far.
    pub(crate) fn results(&self) -> Vec<Row> {
        let estimate = |label: &str, reading: usize| {
            let runs = self.readings.get(label)?.iter();
            let rounds = runs.filter_map(|run| run.get(reading).copied());
            Estimate::new(rounds.collect())
        };
        let measured = |row: &RowSpec| self.measured(row, |label| estimate(label, row.reading));
        self.rows.iter().map(measured).collect()
    }

    /// Whether a row shows this case.
    fn shows(&self, case: &Case) -> bool {
        let shows = |row: &RowSpec| row.ours == case.label || row.peers.contains(&case.label);
        self.rows.iter().any(shows)
    }

    fn measured(&self, row: &RowSpec, estimate: impl Fn(&str) -> Option<Estimate>) -> Row {
        let peer = |label: &String| {
            let case = self.cases.iter().find(|case| case.label == *label);
            let case = case.expect("a row shows cases of its group");
            (case.peer, estimate(label))
        };
        let ours = estimate(&row.ours);
        let is_judged = row.judged_below.is_none_or(|limit| {
            let mut peers = row.peers.iter().filter_map(|label| estimate(label));
            peers.any(|peer| peer.median < limit)
        });
        let verdicts = row.goals.iter().map(|goal| {
            let ours = ours.as_ref().map(|estimate| estimate.median);
            let mut verdict = Verdict::new(goal, row.unit, ours, &estimate);
            if !is_judged {
                verdict.met = None;
            }
            verdict
        });
        Row {
            workload: self.workload,
            name: row.name.clone(),
            unit: row.unit,
            verdicts: verdicts.collect(),
            peers: row.peers.iter().map(peer).collect(),
            ours,
            cell: row.cell,
            plot: row.plot,
            headline: row.headline,
        }
    }
}
