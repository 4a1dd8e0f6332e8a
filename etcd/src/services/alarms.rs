//! Alarms, which `etcdserverpb.Maintenance` lists and changes.

use tonic::{Request, Response, Status};

use super::etcd::Etcd;
use super::users::Access;
use crate::keys::KeyRange;
use crate::rules::{Alarm, alarm_members};
use crate::store::Store;
use crate::system::SystemRecords;
use crate::wire::etcdserverpb::alarm_request::AlarmAction;
use crate::wire::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

impl SystemRecords {
    /// The names of the alarms that are raised, as etcd writes them: `NOSPACE`, `CORRUPT`.
    pub fn alarms(&self) -> impl Iterator<Item = &'static str> {
        let records = self.current();
        let raised = Alarm::ALL
            .into_iter()
            .filter(move |alarm| records.get(alarm.record()).is_some());
        raised.map(|alarm| alarm.on_wire().as_str_name())
    }
}

impl<S: Store> Etcd<S> {
    /// Lists alarms, raises one, or ends it. Only a user who may write every key can change them.
    pub(super) async fn answer_alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let AlarmRequest {
            action,
            member_id,
            alarm,
        } = request.into_inner();
        let action = AlarmAction::try_from(action)
            .map_err(|_| Status::invalid_argument("kvwatch: there is no such action for alarms"))?;
        let alarms = if action == AlarmAction::Get {
            self.alarms(alarm)
        } else {
            caller.check(Access::Write, &KeyRange::all())?;
            let is_raised = action == AlarmAction::Activate;
            self.set_alarm(alarm, member_id, is_raised).await?
        };
        let header = self.header();
        Ok(Response::new(AlarmResponse { header, alarms }))
    }

    /// The alarms of this kind; of every kind for `NONE`.
    pub(crate) fn alarms(&self, kind: i32) -> Vec<AlarmMember> {
        let records = self.store.system_records().current().by_name;
        let own = self.history.node.id();
        let mut alarms = Vec::new();
        for alarm in Alarm::named(kind) {
            let record = records.get(alarm.record());
            let members = record.map(|record| alarm_members(record, own));
            alarms.extend(members.into_iter().flatten().map(|member_id| AlarmMember {
                member_id,
                alarm: alarm.on_wire().into(),
            }));
        }
        alarms
    }

    /// The faults of the store and the alarms, as `Status` tells them.
    pub(super) fn faults(&self) -> Vec<String> {
        let mut faults = self.store.errors();
        for AlarmMember { member_id, alarm } in self.alarms(AlarmType::None.into()) {
            let name = AlarmType::try_from(alarm).map_or("", |alarm| alarm.as_str_name());
            faults.push(format!("memberID:{member_id} alarm:{name} "));
        }
        faults
    }

    /// Returns the alarm, unless there was none to end.
    async fn set_alarm(
        &self,
        kind: i32,
        member_id: u64,
        is_raised: bool,
    ) -> Result<Vec<AlarmMember>, Status> {
        let changed = AlarmMember {
            member_id,
            alarm: kind,
        };
        let mut named = Alarm::named(kind);
        let (Some(alarm), None) = (named.next(), named.next()) else {
            return Ok(Vec::new());
        };
        if !is_raised && !self.alarms(kind).contains(&changed) {
            return Ok(Vec::new());
        }
        let own = self.history.node.id();
        self.write(alarm.set(member_id, own, is_raised)).await?;
        if is_raised {
            tracing::warn!(?alarm, member_id, "an alarm is raised");
        } else {
            tracing::info!(?alarm, member_id, "an alarm has ended");
        }
        Ok(vec![changed])
    }
}
