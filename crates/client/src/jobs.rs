//! Jobs: started, reported, awaited, listed and cancelled.

use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_rpc::batch::error_of_message;
use tidegate_rpc::v1;
use tidegate_rpc::v1::submit_job_request::Work;

use crate::client::Client;
use crate::pause::{pause, within};
use crate::repeat::Repeat;
use crate::services::job_service;

/// The deadline of one wait, after which a node that has stopped responding is left for another.
const WAIT_DEADLINE: Duration = Duration::from_secs(10);
/// The pause between two waits. A node that stops answers each at once.
const WAIT_PAUSE: Duration = Duration::from_millis(100);

/// The pause between two checks for an outage.
const OUTAGE_POLL_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Starts a job and returns at once. Repeating an id returns the job that has it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what is wrong with the work.
    pub async fn submit_job(
        &self,
        table: &str,
        work: Work,
        job_id: Option<&str>,
    ) -> Result<v1::Job> {
        let generated = || format!("job-{:016x}", self.options.random.next_u64());
        let message = v1::SubmitJobRequest {
            table: table.to_owned(),
            job_id: job_id.map_or_else(generated, str::to_owned),
            work: Some(work),
        };
        let message = &message;
        let response = self.call(Repeat::Always, |channel| async move {
            job_service(channel)
                .submit_job(self.request(message.clone()))
                .await
        });
        job_in(response.await?.into_inner().job)
    }

    /// The status of a job.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn job(&self, job_id: &str) -> Result<v1::Job> {
        self.get_job(job_id, false).await
    }

    async fn get_job(&self, job_id: &str, wait: bool) -> Result<v1::Job> {
        let response = self.call(Repeat::Always, |channel| async move {
            let mut request = self.request(v1::GetJobRequest {
                job_id: job_id.to_owned(),
                wait,
            });
            if wait {
                request.set_timeout(WAIT_DEADLINE);
            }
            job_service(channel).get_job(request).await
        });
        job_in(response.await?.into_inner().job)
    }

    /// Waits until a job has succeeded, also while nodes fail.
    ///
    /// # Errors
    /// The job's error, `CANCELLED`, `NOT_FOUND`, or `TIMED_OUT` if it is unfinished after the timeout.
    pub async fn wait_for_job(&self, job_id: &str, timeout: Option<Duration>) -> Result<v1::Job> {
        let finished = async {
            let mut timeouts = 0;
            loop {
                match self.get_job(job_id, true).await {
                    Ok(job) if job.finished_at.is_some() => return Ok(job),
                    Ok(_) => timeouts = 0,
                    // The next call goes to another node.
                    Err(error)
                        if error.code() == Code::TimedOut
                            && timeouts < self.options.addresses().len() =>
                    {
                        timeouts += 1;
                    }
                    Err(error) => return Err(error),
                }
                pause(WAIT_PAUSE).await;
            }
        };
        let job = within(timeout, finished).await.unwrap_or_else(|| {
            let error = Error::new(Code::TimedOut, format!("job {job_id} is still running"));
            Err(error.with_hint("the job continues; use `tidegate job wait` to wait for it"))
        })?;
        match (job.state(), &job.error) {
            (v1::JobState::Cancelled, _) => Err(Error::new(
                Code::Cancelled,
                format!("table {}: job {job_id} was cancelled", job.table),
            )),
            (_, Some(error)) => Err(error_of_message(error.clone())),
            _ => Ok(job),
        }
    }

    /// Like [`Self::wait_for_job`], but returns when the job has to wait for workers or for the store.
    ///
    /// # Errors
    /// As [`Self::wait_for_job`], or the error of the outage, such as `IO`. The job then continues.
    pub async fn wait_for_job_or_outage(&self, job_id: &str) -> Result<v1::Job> {
        let outage = async {
            loop {
                pause(OUTAGE_POLL_PAUSE).await;
                // The wait for the job reports a node that does not respond.
                if let Ok(job) = self.job(job_id).await
                    && let Some(error) = job.outage
                {
                    return error_of_message(error);
                }
            }
        };
        tokio::select! {
            biased;
            finished = self.wait_for_job(job_id, None) => finished,
            error = outage => Err(error),
        }
    }

    /// Cancels a job, and returns its status. A job that is committing continues.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn cancel_job(&self, job_id: &str) -> Result<v1::Job> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::CancelJobRequest {
                job_id: job_id.to_owned(),
            };
            job_service(channel).cancel_job(self.request(message)).await
        });
        job_in(response.await?.into_inner().job)
    }

    /// A page of the jobs of a table, or of all tables: unfinished ones first, then latest first.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node answers.
    pub async fn list_jobs(
        &self,
        table: Option<&str>,
        page_size: u32,
        page_token: &str,
    ) -> Result<v1::ListJobsResponse> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ListJobsRequest {
                table: table.unwrap_or_default().to_owned(),
                page_size,
                page_token: page_token.to_owned(),
            };
            job_service(channel).list_jobs(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }
}

fn job_in(job: Option<v1::Job>) -> Result<v1::Job> {
    job.ok_or_else(|| Error::internal("a response has no job"))
}
