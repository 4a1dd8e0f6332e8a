//! The health of a store, for HTTP and for gRPC.

use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::net::http::{Health, Problem, Severity};
use crate::store::Store;
use crate::store::writer::state::Condition;

/// etcd's names for an alarm in `/health?exclude=` and `/readyz?exclude=`.
const NO_SPACE: &[&str] = &["NOSPACE"];
const CORRUPT: &[&str] = &["CORRUPT", "data_corruption"];

impl Health for Store {
    fn problems(&self) -> Vec<Problem> {
        let (severity, names) = match *self.conditions().borrow() {
            Condition::Failed(_) => (Severity::Failed, &[][..]),
            // A liveness probe that excludes NOSPACE must not restart a server whose disk is full.
            Condition::Full(_) => (Severity::Unhealthy, NO_SPACE),
            // Damage that leaves writes working.
            Condition::Working => (Severity::Unhealthy, CORRUPT),
        };
        let errors = kvwatch_etcd::Store::errors(self).into_iter();
        let errors = errors.map(|reason| Problem {
            severity,
            names,
            reason,
        });
        let alarms = kvwatch_etcd::Store::system_records(self).alarms();
        errors.chain(alarms.map(problem_of_alarm)).collect()
    }
}

fn problem_of_alarm(alarm: &str) -> Problem {
    let (severity, names) = match alarm {
        "NOSPACE" => (Severity::Unhealthy, NO_SPACE),
        _ => (Severity::Unready, CORRUPT),
    };
    Problem {
        severity,
        names,
        reason: format!("ALARM {alarm}"),
    }
}

/// Tells clients that probe the server whether it can write. Returns once it never will again.
pub(super) async fn report_health(health: &HealthReporter, store: &Store) {
    let mut conditions = store.conditions();
    // The reporter starts with this status. Clients that watch it are told changes only.
    let mut reported = ServingStatus::Serving;
    loop {
        let condition = conditions.borrow_and_update().clone();
        let status = if condition == Condition::Working {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        if status != reported {
            health.set_service_status("", status).await;
            reported = status;
        }
        let has_failed = matches!(condition, Condition::Failed(_));
        if has_failed || conditions.changed().await.is_err() {
            return;
        }
    }
}
