//! Writes an object, and tells an upload that hangs from one that is slow.
//!
//! Sockets and proxies hide how far an upload has come. So while one takes long, two other calls stand in for its progress:
//!
//! - A listing shows that the store is still there. If not, the upload fails.
//! - A small test object shows the speed of the uplink. Once that speed would have sent the upload twice, the upload is
//!   *overdue*, and a second copy is sent.
//!
//! The first copy goes on beside the second, and either one may succeed. So a wrong guess costs only bandwidth.
//! A second copy is safe, because no name is ever written with two contents.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::{CALL_WITHIN, Store};
use crate::{Result, layout::IDENTITY};

/// An upload that is slower than this fails, even if the store responds to other calls.
const BYTES_PER_SECOND_MIN: u64 = 4_096;
/// An upload asks if the store is still there, once no call has had a response for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The test object is large enough that a distant store does not look like a slow uplink.
const TEST_BYTES: usize = 64 * 1_024;
/// All uploads share one measurement of the uplink for this long.
const SPEED_LASTS: Duration = Duration::from_secs(2);

/// The speed that one upload gets beside all others. It is 0 if the test object has not arrived.
#[derive(Clone, Copy)]
pub(super) struct Speed {
    bytes_per_second: f64,
    measured_at: Instant,
}

impl Store {
    pub(crate) async fn write(&self, name: &str, content: impl Into<Bytes>) -> Result<()> {
        let content = content.into();
        let extra = Duration::from_secs(content.len() as u64 / BYTES_PER_SECOND_MIN);
        if extra > CALL_WITHIN && self.0.responded_at.lock().is_none() {
            // An upload into an outage would hang beyond its end.
            self.ask_for_sign_of_life().await?;
        }

        let copies = async {
            tokio::select! {
                biased;
                result = self.0.backend.put(name, content.clone()) => result,
                () = self.send_again_when_overdue(name, &content) => Ok(()),
            }
        };
        tokio::select! {
            biased;
            result = self.call("write to", CALL_WITHIN + extra, copies) => result,
            Err(error) = self.until_silent() => Err(error),
        }
    }

    async fn until_silent(&self) -> Result<()> {
        loop {
            sleep(SILENCE_MAX).await;
            let responded_at = *self.0.responded_at.lock();
            if responded_at.is_none_or(|at| at.elapsed() >= SILENCE_MAX) {
                self.ask_for_sign_of_life().await?;
            }
        }
    }

    /// Returns once a further copy is stored. A copy that fails or hangs is replaced when it is overdue itself.
    async fn send_again_when_overdue(&self, name: &str, content: &Bytes) {
        self.until_overdue(content.len()).await;
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.0.backend.put(name, content.clone()) => return,
                () = self.until_overdue(content.len()) => {}
            }
        }
    }

    /// Returns once the uplink could have sent twice this size, but not before any call would have timed out.
    async fn until_overdue(&self, bytes: usize) {
        let mut counted_until = Instant::now();
        let mut possible_bytes = 0.0;
        sleep(CALL_WITHIN).await;
        loop {
            let speed = self.speed().await;
            possible_bytes += speed.bytes_per_second * counted_until.elapsed().as_secs_f64();
            counted_until = Instant::now();
            if possible_bytes >= 2.0 * bytes as f64 {
                return;
            }
            sleep(SPEED_LASTS).await;
        }
    }

    async fn speed(&self) -> Speed {
        let mut last = self.0.speed.lock().await;
        if let Some(speed) = *last
            && speed.measured_at.elapsed() < SPEED_LASTS
        {
            return speed;
        }

        let began = Instant::now();
        let name = format!("{IDENTITY}speed");
        let test = self.0.backend.put(&name, vec![0; TEST_BYTES].into());
        let bytes_per_second = match timeout(CALL_WITHIN, test).await {
            Ok(Ok(())) => TEST_BYTES as f64 / began.elapsed().as_secs_f64().max(0.001),
            // The uploads themselves report a store that fails.
            Ok(Err(_)) | Err(_) => 0.0,
        };
        *last.insert(Speed {
            bytes_per_second,
            measured_at: Instant::now(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, ops::Range, sync::Arc, time::SystemTime};

    use async_trait::async_trait;
    use futures::{future::try_join_all, stream::BoxStream};
    use parking_lot::Mutex;

    use super::*;
    use crate::objects::{Backend, Page, Query, UPLOADS_AT_ONCE};

    const PACK: usize = 1 << 20;
    const PACKET: usize = 1_500;

    /// A store that always responds to listings. Its uploads share one uplink, packet by packet.
    struct Uplink {
        bytes_per_second: f64,
        /// The time that the store needs for an object of this size, once it has arrived.
        latency: fn(usize) -> Duration,
        /// An upload that begins within these seconds never ends.
        hangs_during: Range<u64>,
        began: Instant,
        line: tokio::sync::Mutex<()>,
        packs_sent: Arc<Mutex<usize>>,
    }

    #[async_trait]
    impl Backend for Uplink {
        fn place(&self) -> String {
            String::new()
        }

        async fn put(&self, _: &str, content: Bytes) -> Result<()> {
            *self.packs_sent.lock() += content.len() / PACK;
            if self.hangs_during.contains(&self.began.elapsed().as_secs()) {
                return pending().await;
            }

            // The clock advances in steps of 1 ms.
            let step_bytes = PACKET.max((self.bytes_per_second / 1_000.0) as usize);
            for part in content.chunks(step_bytes) {
                let _line = self.line.lock().await;
                sleep(Duration::from_secs_f64(part.len() as f64 / self.bytes_per_second)).await;
            }
            sleep((self.latency)(content.len())).await;
            Ok(())
        }

        async fn get(&self, _: &str) -> Result<Option<BoxStream<'static, Result<Bytes>>>> {
            Ok(None)
        }

        async fn list(&self, _: &Query) -> Result<Page> {
            Ok(Page::default())
        }

        async fn delete(&self, _: &[String]) -> Result<()> {
            Ok(())
        }
    }

    impl Uplink {
        fn new(bytes_per_second: f64) -> Self {
            Self {
                bytes_per_second,
                latency: |_| Duration::from_millis(50),
                hangs_during: 0..0,
                began: Instant::now(),
                line: tokio::sync::Mutex::default(),
                packs_sent: Arc::default(),
            }
        }

        /// Uploads some packs at once. Returns the whole seconds that this has taken, and the number of copies.
        async fn upload(self, packs: usize) -> (u64, usize) {
            let began = self.began;
            let packs_sent = Arc::clone(&self.packs_sent);
            let store = Store::of(self, SystemTime::now);

            let uploads = (0..packs).map(|_| store.write("pack", vec![0; PACK]));
            try_join_all(uploads).await.unwrap();
            (began.elapsed().as_secs(), *packs_sent.lock())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_uploads_are_stored_within_ten_seconds_of_the_stores_return() {
        for return_s in 1..40 {
            let uplink = Uplink {
                hangs_during: 0..return_s,
                ..Uplink::new(50e6)
            };
            let (seconds, _) = uplink.upload(UPLOADS_AT_ONCE).await;
            assert!(seconds < return_s + 10, "{seconds} s, after a return at {return_s} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_uplink_sends_each_upload_once() {
        for bytes_per_second in [50e3, 150e3, 300e3, 1e6, 2e6] {
            for packs in [1, 4, UPLOADS_AT_ONCE] {
                let (_, copies) = Uplink::new(bytes_per_second).upload(packs).await;
                assert_eq!(copies, packs, "at {bytes_per_second} bytes/s");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn upload_that_only_looks_overdue_is_not_delayed() {
        let uplink = Uplink {
            latency: |bytes| Duration::from_secs(10) * (bytes / PACK) as u32,
            ..Uplink::new(50e6)
        };
        assert_eq!(uplink.upload(1).await, (10, 3));
    }
}
