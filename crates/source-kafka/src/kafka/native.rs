//! What rdkafka has no safe wrapper for on a consumer: topic ids, topic settings and tokens.
#![expect(unsafe_code, reason = "calls librdkafka directly")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char};

use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use tidegate_change::{Code, Error};

use super::client::{Client, Context};
use crate::login::Token;
use crate::login::http::REQUEST_TIMEOUT;

/// A librdkafka object with its destructor.
pub(super) struct Owned<T>(pub(super) *mut T, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    pub(super) fn new(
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

/// Has `send` issue an admin request to a broker, and waits for the response.
fn request(
    client: &Client,
    broker: i32,
    operation: sys::rd_kafka_admin_op_t,
    send: impl FnOnce(
        *mut sys::rd_kafka_t,
        *mut sys::rd_kafka_AdminOptions_t,
        *mut sys::rd_kafka_queue_t,
    ),
) -> Result<Owned<sys::rd_kafka_event_t>, RDKafkaErrorCode> {
    let timeout = i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
    let handle = client.client().native_ptr();
    let mut reason = [0; 256];
    // SAFETY: `client` keeps the handle alive. librdkafka copies the options, and counts references to the queue.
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
        send(handle, options.0, queue.0);
        let event = Owned::new(
            sys::rd_kafka_queue_poll(queue.0, timeout),
            sys::rd_kafka_event_destroy,
        )?;
        check(sys::rd_kafka_event_error(event.0).into())?;
        Ok(event)
    }
}

fn c_names(topics: &[&str]) -> Result<Vec<CString>, RDKafkaErrorCode> {
    let names: Result<Vec<_>, _> = topics.iter().map(|topic| CString::new(*topic)).collect();
    names.map_err(|_| RDKafkaErrorCode::InvalidTopic)
}

/// Asks a broker for each topic's settings. A topic that may not be described has none.
pub(super) fn topic_settings(
    client: &Client,
    broker: i32,
    topics: &[&str],
) -> Result<BTreeMap<String, BTreeMap<String, String>>, RDKafkaErrorCode> {
    let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
    let kind = sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
    let mut found = BTreeMap::new();
    // SAFETY: librdkafka copies the names and resources. Every pointer into the result belongs to `event`, and is
    // read before `event` is dropped. Its strings are null or terminated.
    unsafe {
        let text = |text: *const c_char| {
            (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned())
        };
        let mut resources = Vec::new();
        for name in c_names(topics)? {
            let resource = sys::rd_kafka_ConfigResource_new(kind, name.as_ptr());
            resources.push(Owned::new(resource, sys::rd_kafka_ConfigResource_destroy)?);
        }
        let mut pointers: Vec<_> = resources.iter().map(|resource| resource.0).collect();
        let event = request(client, broker, operation, |handle, options, queue| {
            let count = pointers.len();
            sys::rd_kafka_DescribeConfigs(handle, pointers.as_mut_ptr(), count, options, queue);
        })?;
        let result = sys::rd_kafka_event_DescribeConfigs_result(event.0);
        if result.is_null() {
            return Err(RDKafkaErrorCode::BadMessage);
        }
        let mut count = 0;
        let described = sys::rd_kafka_DescribeConfigs_result_resources(result, &raw mut count);
        for resource in (0..count).map(|index| *described.add(index)) {
            if resource.is_null() {
                return Err(RDKafkaErrorCode::BadMessage);
            }
            let mut length = 0;
            let entries = sys::rd_kafka_ConfigResource_configs(resource, &raw mut length);
            let setting = |index: usize| {
                let entry = *entries.add(index);
                text(sys::rd_kafka_ConfigEntry_name(entry))
                    .zip(text(sys::rd_kafka_ConfigEntry_value(entry)))
            };
            if let Some(name) = text(sys::rd_kafka_ConfigResource_name(resource)) {
                found.insert(name, (0..length).filter_map(setting).collect());
            }
        }
    }
    Ok(found)
}

/// Asks a broker for 63 bits of each topic's id. Topics without an id (before Kafka 2.8) are left out.
pub(super) fn topic_ids(
    client: &Client,
    broker: i32,
    topics: &[&str],
) -> Result<BTreeMap<String, i64>, RDKafkaErrorCode> {
    let names = c_names(topics)?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    let mut ids = BTreeMap::new();
    // SAFETY: librdkafka copies the names. Every pointer into the result belongs to `event`, and is read before
    // `event` is dropped.
    unsafe {
        let topics =
            sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        let topics = Owned::new(topics, sys::rd_kafka_TopicCollection_destroy)?;
        let event = request(client, broker, operation, |handle, options, queue| {
            sys::rd_kafka_DescribeTopics(handle, topics.0, options, queue);
        })?;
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

/// Gives a client the token for its next logins.
pub(super) fn set_token(
    consumer: &BaseConsumer<Context>,
    token: &Token,
    extensions: &[CString],
) -> Result<(), Error> {
    let refused = |reason: &str| {
        Error::new(
            Code::Unavailable,
            format!("Kafka's client refused the token: {reason}"),
        )
    };
    let value = CString::new(token.value.as_str()).map_err(|_| refused("it has a zero byte"))?;
    let mut extensions = Vec::from_iter(extensions.iter().map(|part| part.as_ptr()));
    let mut reason = [0; 256];
    // SAFETY: `consumer` keeps the handle alive. librdkafka copies the strings, and terminates the reason.
    unsafe {
        let code = sys::rd_kafka_oauthbearer_set_token(
            consumer.client().native_ptr(),
            value.as_ptr(),
            token.expires_ms,
            c"tidegate".as_ptr(),
            extensions.as_mut_ptr(),
            extensions.len(),
            reason.as_mut_ptr(),
            reason.len(),
        );
        check(code.into()).map_err(|_| refused(&CStr::from_ptr(reason.as_ptr()).to_string_lossy()))
    }
}

fn check(code: RDKafkaErrorCode) -> Result<(), RDKafkaErrorCode> {
    match code {
        RDKafkaErrorCode::NoError => Ok(()),
        error => Err(error),
    }
}
