//! The queue of tasks that wait for a step.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use super::step::{Answer, Step, Wanted};
use crate::change::Revision;
use crate::sync::Mutex;
use crate::sync::wait::{WaitCell, Waiter, Wakes};

/// A task's request for a step. Dropping it cancels the request.
#[derive(Debug)]
pub(super) struct Ticket {
    pub(super) wanted: Wanted,
    answer: Mutex<Option<Answer>>,
    task: WaitCell,
}

impl Ticket {
    pub(super) fn starts_at(&self, revision: Revision) -> bool {
        self.wanted.missing.first == revision
    }

    pub(super) fn poll(&self, waker: &Waker) -> Poll<Answer> {
        self.task.register(Waiter::Task(waker.clone()));
        self.answer.lock().take().map_or(Poll::Pending, Poll::Ready)
    }

    pub(super) fn answer(&self, answer: Answer, wakes: &mut Wakes) {
        *self.answer.lock() = Some(answer);
        wakes.push(self.task.take());
    }
}

#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first, each with the start of its step.
    queue: VecDeque<(Revision, Weak<Ticket>)>,
    /// Whether a job exists that will serve the queue.
    has_job: bool,
}

impl Tickets {
    pub(super) fn queue(&self, wanted: Wanted) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket {
            wanted,
            answer: Mutex::default(),
            task: WaitCell::default(),
        });
        let queued = (ticket.wanted.missing.first, Arc::downgrade(&ticket));
        self.0.lock().queue.push_back(queued);
        ticket
    }

    /// Returns whether the caller must start the job.
    pub(super) fn claim_job(&self) -> bool {
        !mem::replace(&mut self.0.lock().has_job, true)
    }

    /// Whether tickets wait, and all of them start after this revision.
    pub(super) fn all_start_after(&self, revision: Revision) -> bool {
        let queue = &self.0.lock().queue;
        !queue.is_empty() && queue.iter().all(|(first, _)| *first > revision)
    }

    /// Takes the oldest ticket, or else the rearmost. Without one, the job must end.
    pub(super) fn next(&self, oldest: bool) -> Option<Weak<Ticket>> {
        let mut state = self.0.lock();
        let rearmost = || (0..state.queue.len()).min_by_key(|&index| state.queue[index].0);
        let index = if oldest { Some(0) } else { rearmost() };
        let next = index.and_then(|it| state.queue.remove(it)).map(|it| it.1);
        state.has_job = next.is_some();
        next
    }

    /// Gives a step to the queued tickets that it answers.
    pub(super) fn hand_out(&self, step: &Step, wakes: &mut Wakes) {
        // This may drop a ticket and its waker, which must not happen under the lock.
        let mut queue = mem::take(&mut self.0.lock().queue);
        queue.retain(|(_, ticket)| match ticket.upgrade() {
            Some(ticket) if step.extent.answers(&ticket.wanted) => {
                ticket.answer(Answer::Step(step.clone()), wakes);
                false
            }
            ticket => ticket.is_some(),
        });
        let mut state = self.0.lock();
        queue.append(&mut state.queue);
        state.queue = queue;
    }

    /// Notes that the job will never run, and wakes the tasks to start another.
    pub(super) fn abandon_job(&self) {
        let mut state = self.0.lock();
        state.has_job = false;
        let tickets = Vec::from_iter(state.queue.iter().filter_map(|it| it.1.upgrade()));
        drop(state);
        let mut wakes = Wakes::default();
        tickets.iter().for_each(|it| wakes.push(it.task.take()));
    }
}
