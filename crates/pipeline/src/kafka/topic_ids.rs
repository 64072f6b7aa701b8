//! Topic ids, which identify a recreated topic. rdkafka has no safe wrapper for `DescribeTopics`.
#![expect(unsafe_code, reason = "calls librdkafka directly")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

use rdkafka::bindings as sys;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;

use super::client::{Client, REQUEST_TIMEOUT};

/// A librdkafka object with its destructor.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    fn new(
        object: *mut T,
        destroy: unsafe extern "C" fn(*mut T),
    ) -> Result<Self, RDKafkaErrorCode> {
        match object.is_null() {
            true => Err(RDKafkaErrorCode::OperationTimedOut),
            false => Ok(Self(object, destroy)),
        }
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: the pointer is not null, has no other owner, and is paired with its own destructor.
        unsafe { (self.1)(self.0) }
    }
}

/// Asks a broker for 63 bits of each topic's id. Topics without an id (before Kafka 2.8) are left out.
pub(super) fn fetch(
    client: &Client,
    broker: i32,
    topics: &[&str],
) -> Result<BTreeMap<String, i64>, RDKafkaErrorCode> {
    let names: Result<Vec<_>, _> = topics.iter().map(|topic| CString::new(*topic)).collect();
    let names = names.map_err(|_| RDKafkaErrorCode::InvalidTopic)?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let timeout = i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
    let handle = client.client().native_ptr();
    let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    let mut reason = [0; 256];
    let mut ids = BTreeMap::new();
    // SAFETY: `client` keeps the handle alive. librdkafka copies the names and options, and counts references to
    // the queue. Every pointer into the result belongs to `event`, and is read before `event` is dropped.
    unsafe {
        let queue = Owned::new(sys::rd_kafka_queue_new(handle), sys::rd_kafka_queue_destroy)?;
        let options = sys::rd_kafka_AdminOptions_new(handle, operation);
        let options = Owned::new(options, sys::rd_kafka_AdminOptions_destroy)?;
        let set = sys::rd_kafka_AdminOptions_set_broker(
            options.0,
            broker,
            reason.as_mut_ptr(),
            reason.len(),
        );
        check(set.into())?;
        let topics =
            sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        let topics = Owned::new(topics, sys::rd_kafka_TopicCollection_destroy)?;
        sys::rd_kafka_DescribeTopics(handle, topics.0, options.0, queue.0);
        let event = Owned::new(
            sys::rd_kafka_queue_poll(queue.0, timeout),
            sys::rd_kafka_event_destroy,
        )?;
        check(sys::rd_kafka_event_error(event.0).into())?;
        let result = sys::rd_kafka_event_DescribeTopics_result(event.0);
        if result.is_null() {
            return Err(RDKafkaErrorCode::BadMessage);
        }
        let mut count = 0;
        let descriptions = sys::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        for index in 0..count {
            let description = *descriptions.add(index);
            if description.is_null() {
                return Err(RDKafkaErrorCode::BadMessage);
            }
            check(
                sys::rd_kafka_error_code(sys::rd_kafka_TopicDescription_error(description)).into(),
            )?;
            let name = CStr::from_ptr(sys::rd_kafka_TopicDescription_name(description));
            let id = sys::rd_kafka_TopicDescription_topic_id(description);
            let bits = sys::rd_kafka_Uuid_most_significant_bits(id)
                ^ sys::rd_kafka_Uuid_least_significant_bits(id);
            if bits != 0 {
                ids.insert(name.to_string_lossy().into_owned(), bits & i64::MAX);
            }
        }
    }
    Ok(ids)
}

fn check(code: RDKafkaErrorCode) -> Result<(), RDKafkaErrorCode> {
    match code {
        RDKafkaErrorCode::NoError => Ok(()),
        error => Err(error),
    }
}
