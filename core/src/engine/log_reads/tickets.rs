//! The queue of tasks that wait for a step.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use super::gathering::Gathering;
use super::step::{Answer, Step, Wanted};
use crate::change::Revision;
use crate::sync::Mutex;
use crate::sync::wait::{WaitCell, Waiter, Wakes};

/// A task's request for a step. Dropping it cancels the request.
#[derive(Debug)]
pub(super) struct Ticket {
    /// The first revision that the task needs.
    pub(super) from: Revision,
    /// Only the job locks this.
    gathering: Mutex<Gathering>,
    answer: Mutex<Option<Answer>>,
    task: WaitCell,
}

impl Ticket {
    /// The step after those that the ticket has gathered.
    pub(super) fn wanted(&self) -> Wanted {
        self.gathering.lock().wanted.clone()
    }

    pub(super) fn poll(&self, waker: &Waker) -> Poll<Answer> {
        self.task.register(Waiter::Task(waker.clone()));
        self.answer.lock().take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Wakes the task without an answer.
    pub(super) fn wake(&self) {
        Wakes::default().push(self.task.take());
    }

    /// Uses a step if it is the wanted one. Returns the next wanted revision, unless the ticket is answered.
    fn offer(&self, step: &Step, wakes: &mut Wakes) -> Option<Revision> {
        let mut gathering = self.gathering.lock();
        if step.extent.answers(&gathering.wanted)
            && let Some(complete) = gathering.add(step)
        {
            drop(gathering);
            self.answer(Answer::Step(complete), wakes);
            return None;
        }
        Some(gathering.wanted.missing.first)
    }

    /// Answers that the wanted step cannot be read. Gathered steps go first, and the task then asks again.
    pub(super) fn fail(&self, failure: Answer, wakes: &mut Wakes) {
        let gathered = self.gathering.lock().finish();
        self.answer(gathered.map_or(failure, Answer::Step), wakes);
    }

    fn answer(&self, answer: Answer, wakes: &mut Wakes) {
        *self.answer.lock() = Some(answer);
        wakes.push(self.task.take());
    }
}

#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first, each with the start of the step that it wants.
    queue: VecDeque<(Revision, Weak<Ticket>)>,
    /// Whether a job exists that will serve the queue.
    has_job: bool,
}

impl Tickets {
    pub(super) fn queue(&self, wanted: Wanted) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket {
            from: wanted.missing.first,
            gathering: Mutex::new(Gathering::new(wanted)),
            answer: Mutex::default(),
            task: WaitCell::default(),
        });
        let queued = (ticket.from, Arc::downgrade(&ticket));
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

    /// Offers a step to the queued tickets, and to the one that it was read for.
    pub(super) fn hand_out(&self, step: &Step, served: Weak<Ticket>, wakes: &mut Wakes) {
        // This may drop a ticket and its waker, which must not happen under the lock.
        let mut queue = mem::take(&mut self.0.lock().queue);
        queue.push_back((step.upto(), served));
        queue.retain_mut(|(first, ticket)| {
            let next = match (step.extent.from..=step.upto()).contains(first) {
                true => ticket.upgrade().and_then(|it| it.offer(step, wakes)),
                false => (ticket.strong_count() > 0).then_some(*first),
            };
            next.map(|next| *first = next).is_some()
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
