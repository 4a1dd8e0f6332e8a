use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;

const MIB: usize = 1 << 20;
const REFUSED: Result<(), RequestError> = Err(RequestError::TooManyRequests);

/// Returns the permits of reads, which share 100 MiB.
fn permits(alone: usize) -> impl Fn() -> Arc<AnswerPermit> {
    let quota = Arc::default();
    let limits = Arc::new(Limits {
        answer_bytes_in_total: 100 * MIB,
        answer_bytes_alone: alone * MIB,
        answer_bytes_for_writes: 25 * MIB,
        ..Limits::default()
    });
    move || AnswerPermit::of_call(&quota, &limits, Purpose::Read)
}

/// Reads so many MiB, and lets other reads interleave.
async fn read(permit: &AnswerPermit, size: usize) -> Result<(), RequestError> {
    'attempt: loop {
        for _ in 0..size {
            if permit.add_bytes(MIB).is_err() {
                permit.wait().await?;
                continue 'attempt;
            }
            tokio::task::yield_now().await;
        }
        permit.end(true);
        return Ok(());
    }
}

async fn send_slowly(permit: Arc<AnswerPermit>, seconds: u32) {
    for _ in 0..seconds {
        sleep(Duration::from_secs(1)).await;
        permit.note_sending();
    }
}

#[tokio::test(start_paused = true)]
async fn every_read_passes_behind_slow_clients() {
    let mut rng = fastrand::Rng::with_seed(1);
    for (alone, largest) in [(0, 100), (300, 300)].repeat(10) {
        let permit = permits(alone);
        let mut reads = JoinSet::new();
        for _ in 0..40 {
            let (permit, size, seconds) = (permit(), rng.usize(1..=largest), rng.u32(..20));
            reads.spawn(async move {
                read(&permit, size).await.unwrap();
                assert!(permit.quota.bytes.load(Relaxed) <= 100 * MIB);
                send_slowly(permit, seconds).await;
            });
        }
        reads.join_all().await;
        let quota = Arc::clone(&permit().quota);
        let sending = quota.sending.lock();
        assert!(sending.counted.is_empty() && sending.with_turn.is_none());
        assert_eq!(quota.bytes.load(Relaxed), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_above_both_limits_fails_at_once() {
    let start = Instant::now();
    assert_eq!(read(&permits(0)(), 101).await, REFUSED);
    assert_eq!(read(&permits(300)(), 301).await, REFUSED);
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_end_the_wait() {
    let permit = permits(300);
    let stalled = [permit(), permit()];
    read(&stalled[0], 200).await.unwrap();
    read(&stalled[1], 70).await.unwrap();
    assert_eq!(read(&permit(), 31).await, REFUSED);
    let start = Instant::now();
    assert_eq!(read(&permit(), 200).await, REFUSED);
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(read(&permit(), 30).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_read_keeps_no_bytes_from_others() {
    let permit = permits(0);
    let (first, second) = (permit(), permit());
    read(&first, 60).await.unwrap();
    assert_eq!(second.add_bytes(50 * MIB), REFUSED);
    let mut waiting = pin!(second.wait());
    assert!(poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx).is_pending())).await);
    assert_eq!(permit().add_bytes(40 * MIB), Ok(()));
    drop(first);
    assert_eq!(waiting.await, Ok(()));
    assert_eq!(permit().add_bytes(100 * MIB), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_read_that_fits_passes_a_slow_client() {
    let permit = permits(0);
    let (slow, brief, waiting) = (permit(), permit(), permit());
    read(&slow, 30).await.unwrap();
    read(&brief, 31).await.unwrap();
    tokio::spawn(send_slowly(slow, 60));
    tokio::spawn(send_slowly(brief, 1));
    assert_eq!(timeout(STALLED_AFTER, read(&waiting, 40)).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_small_read_passes_a_waiting_one() {
    let permit = permits(0);
    let (slow, brief, large) = (permit(), permit(), permit());
    read(&slow, 60).await.unwrap();
    read(&brief, 30).await.unwrap();
    tokio::spawn(send_slowly(slow, 60));
    tokio::spawn(send_slowly(brief, 2));
    assert_eq!(large.add_bytes(60 * MIB), REFUSED);
    tokio::spawn(async move { large.wait().await });
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        timeout(STALLED_AFTER, read(&permit(), 20)).await,
        Ok(Ok(()))
    );
}

#[tokio::test(start_paused = true)]
async fn a_waiting_read_takes_the_first_gap() {
    let permit = permits(0);
    let first = permit();
    read(&first, 30).await.unwrap();
    tokio::spawn(async move {
        sleep(Duration::from_millis(1234)).await;
        drop(first);
    });
    let start = Instant::now();
    read(&permit(), 90).await.unwrap();
    assert_eq!(start.elapsed(), Duration::from_millis(1234));
}

#[tokio::test(start_paused = true)]
async fn a_read_takes_the_bytes_of_a_closed_client() {
    let permit = permits(300);
    let (slow, stalled) = (permit(), permit());
    read(&slow, 200).await.unwrap();
    read(&stalled, 90).await.unwrap();
    tokio::spawn(send_slowly(slow, 60));
    tokio::spawn(async move {
        sleep(2 * STALLED_AFTER).await;
        drop(stalled);
    });
    assert_eq!(
        timeout(3 * STALLED_AFTER, read(&permit(), 30)).await,
        Ok(Ok(()))
    );
}

#[tokio::test(start_paused = true)]
async fn reads_leave_a_bounded_reserve_to_writes() {
    let permit = permits(0);
    let list = permit();
    read(&list, 100).await.unwrap();
    assert_eq!(permit().add_bytes(MIB), REFUSED);
    let writes = [(); 2].map(|()| AnswerPermit::of_call(&list.quota, &list.limits, Purpose::Write));
    assert_eq!(writes[0].add_bytes(25 * MIB), Ok(()));
    assert_eq!(writes[1].add_bytes(MIB), REFUSED);
}
