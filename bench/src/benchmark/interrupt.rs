//! Interrupts a series of measurements: the current round is dropped, and the results of completed
//! rounds are reported.
//!
//! What is absent: signal handling (`main`) and reporting.

use tokio::sync::watch;

/// A request to end early.
#[derive(Debug, Default)]
pub struct Interrupt {
    requested: watch::Sender<bool>,
}

impl Interrupt {
    /// Requests the end.
    pub fn request(&self) {
        self.requested.send_replace(true);
    }

    /// True after [`Interrupt::request`].
    pub fn is_requested(&self) -> bool {
        *self.requested.borrow()
    }

    /// Runs `work` until it completes or the end is requested.
    ///
    /// # Errors
    ///
    /// If `work` fails.
    pub async fn run(&self, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        let mut requested = self.requested.subscribe();
        tokio::select! {
            done = work => done,
            _ = requested.wait_for(|requested| *requested) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn completed_work_is_kept() {
        let (interrupt, rounds) = (Interrupt::default(), Cell::new(0));
        let work = async {
            loop {
                rounds.set(rounds.get() + 1);
                if rounds.get() == 3 {
                    interrupt.request();
                    std::future::pending::<()>().await;
                }
            }
        };
        interrupt.run(work).await.unwrap();
        assert!(interrupt.is_requested());
        assert_eq!(rounds.get(), 3);
        // After the request no work that has to wait is started.
        interrupt.run(std::future::pending()).await.unwrap();
    }
}
