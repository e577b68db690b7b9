//! Moves connections with frequent small requests to one shared network thread while the pool is lightly loaded (decision 39).
//!
//! A record passes through the connections of its producer, its followers and its consumers. Waking a sleeping thread for each
//! of them costs more than their work. A connection returns to its own thread once the shared one gets busy.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::real::thread::now;
use crate::{BoxFuture, NetworkThreads, Stream, TaskKind, ThreadHandle};

/// Chooses the thread of one connection.
#[derive(Debug)]
pub struct Placement {
    /// Weak, because a task must not keep its own thread running.
    pool: Weak<NetworkThreads>,
    home: ThreadHandle,
    is_shared: Arc<AtomicBool>,
    /// The small requests since `counted_since`.
    requests: u32,
    counted_since: Instant,
}

impl Placement {
    /// Returns `None` if the connection never moves, because `home` is the shared thread or is simulated.
    pub fn new(pool: &Arc<NetworkThreads>, home: &ThreadHandle) -> Option<Box<Self>> {
        let can_move = !home.is_inline && !Arc::ptr_eq(&home.sockets, &pool.thread(0).sockets);
        can_move.then(|| {
            Box::new(Self {
                pool: Arc::downgrade(pool),
                home: home.clone(),
                is_shared: Arc::default(),
                requests: 0,
                counted_since: now(),
            })
        })
    }

    /// Runs the connection that `start` creates on the thread that its placement chooses. Call it on the home thread. Returns
    /// `None` if the connection panics or is aborted on the shared thread.
    pub fn run<T, S>(placement: Option<Box<Self>>, start: S) -> impl Future<Output = Option<T>> + Send + use<T, S>
    where
        T: Send + 'static,
        S: FnOnce(Option<Box<Self>>) -> BoxFuture<'static, T>,
    {
        let parts = placement
            .as_ref()
            .map(|placement| (placement.pool.clone(), placement.is_shared.clone()));
        let mut connection = start(placement);
        async move {
            let Some((pool, is_shared)) = parts else {
                return Some(connection.await);
            };
            loop {
                if let Some(output) = poll_while(&mut connection, &is_shared, false).await {
                    return Some(output);
                }
                // Boxed to keep the future of an idle connection small.
                match Box::pin(run_shared(&pool, connection, is_shared.clone())).await? {
                    Ok(output) => return Some(output),
                    Err(returned) => connection = returned,
                }
            }
        }
    }

    /// Records a small request, and moves the connection if the load calls for it.
    pub fn record_small_request(&mut self, stream: &mut Stream) {
        self.requests += 1;
        if self.requests < REQUESTS_PER_REVIEW {
            return;
        }
        self.requests = 0;
        let elapsed = std::mem::replace(&mut self.counted_since, now()).elapsed();
        let Some(pool) = self.pool.upgrade() else { return };
        let is_shared = self.is_shared.load(Ordering::Relaxed);
        if !should_share(is_shared, elapsed, pool.busy_ratios()) {
            self.return_home(stream);
        } else if !is_shared && stream.move_to(&pool.thread(0)).is_ok() {
            self.is_shared.store(true, Ordering::Relaxed);
        }
    }

    /// Moves the connection back to its own thread, because its requests are no longer small and frequent.
    pub fn return_home(&mut self, stream: &mut Stream) {
        self.requests = 0;
        if self.is_shared.load(Ordering::Relaxed) && stream.move_to(&self.home).is_ok() {
            self.is_shared.store(false, Ordering::Relaxed);
        }
    }
}

/// Runs the connection on the shared thread. Returns its output, or the connection itself if it moves back.
async fn run_shared<T: Send + 'static>(
    pool: &Weak<NetworkThreads>,
    mut connection: BoxFuture<'static, T>,
    is_shared: Arc<AtomicBool>,
) -> Option<Result<T, BoxFuture<'static, T>>> {
    let thread = pool.upgrade()?.thread(0);
    let work = async move { poll_while(&mut connection, &is_shared, true).await.ok_or(connection) };
    thread.run(TaskKind::Connection, Box::pin(work)).await
}

/// Polls the connection until it finishes, or until it waits while `flag` differs from `value`.
fn poll_while<T>(
    connection: &mut BoxFuture<'static, T>,
    flag: &AtomicBool,
    value: bool,
) -> impl Future<Output = Option<T>> {
    poll_fn(move |context| match connection.as_mut().poll(context) {
        Poll::Pending if flag.load(Ordering::Relaxed) != value => Poll::Ready(None),
        poll => poll.map(Some),
    })
}

/// `elapsed` is the time that the last [`REQUESTS_PER_REVIEW`] requests took.
fn should_share(is_shared: bool, elapsed: Duration, (shared_load, total_load): (f64, f64)) -> bool {
    let is_light = if is_shared {
        shared_load < SHARED_LOAD_MAX
    } else {
        total_load < TOTAL_LOAD_MAX
    };
    is_light && elapsed < REVIEW_INTERVAL_MAX
}

const REQUESTS_PER_REVIEW: u32 = 128;
/// A slower connection gains too little from moving.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Connections move to the shared thread while the work of the whole pool would occupy less than this part of it.
const TOTAL_LOAD_MAX: f64 = 0.5;
const SHARED_LOAD_MAX: f64 = 0.7;

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::{ConnectOptions, Io, ListenOptions, Part, block_on, time};

    #[test]
    fn only_frequent_requests_share_a_thread_and_only_under_light_load() {
        for (is_shared, seconds, loads, expected) in [
            (false, 1, (0.2, 0.4), true),
            (false, 4, (0.2, 0.4), false),
            (false, 1, (0.1, 0.6), false),
            (true, 1, (0.6, 0.6), true),
            (true, 1, (0.8, 0.8), false),
            (true, 4, (0.1, 0.1), false),
        ] {
            assert_eq!(
                should_share(is_shared, Duration::from_secs(seconds), loads),
                expected,
                "{is_shared} {loads:?}"
            );
        }
    }

    /// Responds to each byte with the last character of the thread's name. `h` returns to the home thread.
    async fn report_threads(mut stream: Stream, mut placement: Box<Placement>) {
        let mut request = [0];
        while stream.read_buf(&mut request.as_mut_slice()).await.unwrap() > 0 {
            match request {
                [b'h'] => placement.return_home(&mut stream),
                [b's'] => (0..REQUESTS_PER_REVIEW).for_each(|_| placement.record_small_request(&mut stream)),
                _ => {}
            }
            time::yield_now().await;
            let number = thread::current().name().unwrap().bytes().last().unwrap();
            stream.send(&[Part::Bytes(&[number])]).await.unwrap();
        }
    }

    async fn call(client: &mut Stream, request: u8) -> u8 {
        client.send(&[Part::Bytes(&[request])]).await.unwrap();
        let mut response = [0];
        client.read_buf(&mut response.as_mut_slice()).await.unwrap();
        response[0]
    }

    #[test]
    fn a_connection_that_has_moved_does_not_depend_on_its_previous_thread() {
        let test = async {
            let io = Io::real(1).unwrap();
            let pool = Arc::new(io.network_threads("test", 2, io.tasks.clone()).unwrap());
            let listener = io
                .net
                .bind("127.0.0.1:0".parse().unwrap(), &ListenOptions::default())
                .unwrap();
            let mut client = io
                .net
                .connect(listener.local_addr().unwrap(), &ConnectOptions::default())
                .await
                .unwrap();
            let mut accepted = listener.accept().await.unwrap();
            accepted.assign_to(&pool.thread(1));
            let placement = Placement::new(&pool, &pool.thread(1));
            let task = pool.spawn(1, TaskKind::Connection, |_| async move {
                let stream = accepted.into_stream().unwrap();
                Placement::run(placement, |placement| {
                    Box::pin(report_threads(stream, placement.unwrap()))
                })
                .await;
            });
            for (request, number, previous) in [(b's', b'0', 1), (b'h', b'1', 0), (b's', b'0', 1)] {
                while call(&mut client, request).await != number {
                    time::sleep(Duration::from_millis(50)).await;
                }
                assert!(pool.thread(previous).sockets.is_empty());
                let _blocked = pool.thread(previous).suspend();
                assert_eq!(call(&mut client, b'?').await, number);
            }
            task.abort();
            assert_eq!(client.read_buf(&mut Vec::new()).await.unwrap(), 0);
        };
        block_on(time::timeout(Duration::from_secs(60), test)).unwrap().unwrap();
    }
}
