//! Polls a consumer directly, because rdkafka does not tell which partition an error belongs to.
#![expect(unsafe_code, reason = "calls librdkafka directly")]

use std::ffi::{CStr, c_void};
use std::marker::PhantomData;
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::bindings as sys;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::client::Client;
use super::native::Owned;
use crate::log::Partition;

/// What a poll returned.
pub(super) enum Polled<'a> {
    Record(Record<'a>),
    Error(RDKafkaErrorCode, Option<Partition>),
    /// No event, or one without a record or an error.
    Nothing,
}

/// A fetched record. It must not outlive its client.
pub(super) struct Record<'a> {
    message: *const sys::rd_kafka_message_t,
    /// Owns the message.
    _event: Owned<sys::rd_kafka_event_t>,
    _client: PhantomData<&'a Client>,
}

/// Takes the consumer's next event.
pub(super) fn poll(client: &Client, timeout: Duration) -> Polled<'_> {
    let timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: `client` keeps the handle alive. The queue and the partition are references of our own, and every
    // other pointer belongs to `event`. The strings are terminated.
    unsafe {
        let queue = sys::rd_kafka_queue_get_consumer(client.client().native_ptr());
        let event = Owned::new(queue, sys::rd_kafka_queue_destroy).and_then(|queue| {
            Owned::new(
                sys::rd_kafka_queue_poll(queue.0, timeout),
                sys::rd_kafka_event_destroy,
            )
        });
        let Ok(event) = event else {
            return Polled::Nothing;
        };
        match sys::rd_kafka_event_type(event.0) {
            sys::RD_KAFKA_EVENT_FETCH => {
                let message = sys::rd_kafka_event_message_next(event.0);
                match message.as_ref().map(|own| RDKafkaErrorCode::from(own.err)) {
                    None => Polled::Nothing,
                    Some(RDKafkaErrorCode::NoError) => Polled::Record(Record {
                        message,
                        _event: event,
                        _client: PhantomData,
                    }),
                    Some(code) => Polled::Error(code, None),
                }
            }
            sys::RD_KAFKA_EVENT_ERROR => {
                let code = RDKafkaErrorCode::from(sys::rd_kafka_event_error(event.0));
                let reason = CStr::from_ptr(sys::rd_kafka_event_error_string(event.0));
                client
                    .context()
                    .error(KafkaError::Global(code), reason.to_string_lossy().trim());
                let place = sys::rd_kafka_event_topic_partition(event.0);
                let place = Owned::new(place, sys::rd_kafka_topic_partition_destroy).ok();
                let partition = place.map(|place| Partition {
                    topic: CStr::from_ptr((*place.0).topic)
                        .to_string_lossy()
                        .into_owned(),
                    number: (*place.0).partition,
                });
                Polled::Error(code, partition)
            }
            _ => Polled::Nothing,
        }
    }
}

impl Record<'_> {
    fn fields(&self) -> &sys::rd_kafka_message_t {
        // SAFETY: the pointer is not null, and is valid for as long as the event.
        unsafe { &*self.message }
    }

    /// # Safety
    /// `start` is null, or points to so many bytes of this record.
    unsafe fn bytes(&self, start: *const c_void, length: usize) -> Option<&[u8]> {
        // SAFETY: as the caller guarantees.
        (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), length) })
    }

    pub(super) fn topic(&self) -> &str {
        // SAFETY: a fetched record holds a reference to its topic, whose name is terminated.
        let name = unsafe { CStr::from_ptr(sys::rd_kafka_topic_name(self.fields().rkt)) };
        name.to_str().unwrap_or_default()
    }

    pub(super) fn partition(&self) -> i32 {
        self.fields().partition
    }

    pub(super) fn offset(&self) -> i64 {
        self.fields().offset
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        // SAFETY: the length is that of the key.
        unsafe { self.bytes(self.fields().key, self.fields().key_len) }
    }

    pub(super) fn payload(&self) -> Option<&[u8]> {
        // SAFETY: the length is that of the payload.
        unsafe { self.bytes(self.fields().payload, self.fields().len) }
    }

    pub(super) fn header(&self, name: &CStr) -> Option<&[u8]> {
        let is_ok = |code| RDKafkaErrorCode::from(code) == RDKafkaErrorCode::NoError;
        let (mut headers, mut value, mut length) = (std::ptr::null_mut(), std::ptr::null(), 0);
        // SAFETY: the headers and their values belong to the record, and are read only if the calls succeed.
        unsafe {
            let is_found = is_ok(sys::rd_kafka_message_headers(
                self.message,
                &raw mut headers,
            )) && is_ok(sys::rd_kafka_header_get_last(
                headers,
                name.as_ptr(),
                &raw mut value,
                &raw mut length,
            ));
            is_found.then(|| self.bytes(value, length))?
        }
    }

    /// When it was produced.
    pub(super) fn time_ms(&self) -> Option<i64> {
        // SAFETY: the record is valid, and the type of the timestamp is optional.
        let time = unsafe { sys::rd_kafka_message_timestamp(self.message, std::ptr::null_mut()) };
        (time >= 0).then_some(time)
    }

    /// The epoch of the leader that wrote it, if the broker reports that.
    pub(super) fn leader_epoch(&self) -> Option<i32> {
        // SAFETY: the record is valid.
        let epoch = unsafe { sys::rd_kafka_message_leader_epoch(self.message) };
        (epoch >= 0).then_some(epoch)
    }
}
