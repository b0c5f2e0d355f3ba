//! Asks for a topic's id, which tells it from an earlier one of its name. Only librdkafka's C interface has that call.
//!
//! Invariant: no pointer leaves this file, and each object is destroyed once.

use std::ffi::CString;
use std::time::Duration;

use rdkafka::bindings as c;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};

/// 0: the brokers are too old to have ids. `None`: there is no answer, or no such topic.
pub fn topic_id<C: ConsumerContext>(consumer: &BaseConsumer<C>, topic: &str, timeout: Duration) -> Option<u64> {
    let (client, name) = (consumer.client().native_ptr(), CString::new(topic).ok()?);
    let mut names = [name.as_ptr()];
    // SAFETY: `consumer` keeps the client alive. The request copies the names, and holds its own reference to the queue.
    unsafe {
        let (queue, topics) =
            (c::rd_kafka_queue_new(client), c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), 1));
        c::rd_kafka_DescribeTopics(client, topics, std::ptr::null(), queue);
        let event = c::rd_kafka_queue_poll(queue, timeout.as_millis().try_into().unwrap_or(i32::MAX));
        let id = if event.is_null() { None } else { id_in(event) };
        c::rd_kafka_event_destroy(event);
        c::rd_kafka_TopicCollection_destroy(topics);
        c::rd_kafka_queue_destroy(queue);
        id
    }
}

/// # Safety
///
/// The event must be alive.
unsafe fn id_in(event: *mut c::rd_kafka_event_t) -> Option<u64> {
    // SAFETY: the event owns all that is read, and the list has `count` entries.
    unsafe {
        let (result, mut count) = (c::rd_kafka_event_DescribeTopics_result(event), 0);
        if result.is_null() || c::rd_kafka_event_error(event) != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return None;
        }
        let topics = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        if count == 0 || !c::rd_kafka_TopicDescription_error(*topics).is_null() {
            return None;
        }
        let id = c::rd_kafka_TopicDescription_topic_id(*topics);
        Some((c::rd_kafka_Uuid_most_significant_bits(id) ^ c::rd_kafka_Uuid_least_significant_bits(id)).cast_unsigned())
    }
}
