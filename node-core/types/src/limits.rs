//! The limits on which all processes of a cluster must agree, with their arithmetic.
//!
//! Defaults of the configuration are in `config/model.rs`. Sizes of caches that follow the machine's
//! memory are in `node-core/src/machine.rs`.

use std::time::Duration;

/// Longest key, in bytes (before any encoding).
pub const KEY_BYTES_MAX: usize = 4 << 10;

/// Longest value in bytes, unless the configuration sets another limit.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 32 << 20;

/// Longest value that an operator may allow. One value must fit in a journal group and in an RPC
/// frame.
pub const VALUE_BYTES_MAX_LIMIT: usize = 64 << 20;

/// Longest content type, in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 256;

/// Longest id of a segment, in bytes.
pub const SEGMENT_ID_BYTES_MAX: usize = 200;

/// Most bytes of a segment's database.
pub const SEGMENT_BYTES_MAX: u64 = 10 << 30;

/// Most processes that the head of a segment remembers as its writers.
pub const SEGMENT_WRITERS_MAX: usize = 16;

/// Most bytes that a record has in addition to key, content type and value (tables, vtables,
/// padding).
pub const RECORD_OVERHEAD_BYTES_MAX: usize = 512;

/// Longest encoded record.
pub const RECORD_BYTES_MAX: usize =
    VALUE_BYTES_MAX_LIMIT + KEY_BYTES_MAX + CONTENT_TYPE_BYTES_MAX + RECORD_OVERHEAD_BYTES_MAX;

/// Longest RPC frame: the largest record, and a head of up to 8 MiB (the lists of a Tail answer).
pub const FRAME_BYTES_MAX: usize = RECORD_BYTES_MAX + FRAME_HEAD_BYTES_MAX;

/// Longest head (FlatBuffers part) of an RPC frame.
pub const FRAME_HEAD_BYTES_MAX: usize = 8 << 20;

/// Most partitions of a cluster. The number must be a power of two.
pub const PARTITIONS_MAX: u32 = 4_096;

/// Number of partitions, unless the configuration sets another.
pub const PARTITIONS_DEFAULT: u32 = 32;

/// Longest time that a version may be ahead of the clock before it is rejected.
pub const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(60);

/// Longest time for a client request that sets no deadline.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// Longest time for one call to a peer. After it, the request treats the peer as unreachable.
pub const CALL_DEADLINE: Duration = Duration::from_secs(2);

/// Longest time that a call waits at a replica until the replica has the caller's newer
/// configuration. Fetching it takes one call to a peer, and the caller waits only [`CALL_DEADLINE`]
/// in total.
pub const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// Longest time that a replica waits for the object store during one read.
pub const STORE_DEADLINE: Duration = Duration::from_secs(8);

/// Age up to which a ballot may be promised, or its record accepted. It is the time of a request
/// plus the largest offset between the clocks of the two processes.
pub const PROMISE_LIFE: Duration =
    Duration::from_secs(CLOCK_DRIFT_MAX.as_secs() + REQUEST_DEADLINE.as_secs());

/// Time after a promise during which a replica accepts no repair below it, because the promised
/// record may still arrive. Otherwise the repair could reach a majority and be read, although the
/// conditional write was decided without it. The time is short, because the process that got the
/// promise may have stopped, and reads wait for the repair.
pub const REPAIR_WAIT: Duration = Duration::from_secs(1);

/// Longest wait for the record of a conditional write, after a replica has promised its ballot.
/// Plain writes of the key and ballots of other processes wait if their versions are above the
/// promise. Otherwise the conditional write would lose to them. The actual wait depends on the time
/// that such records took recently. A conditional write whose condition fails sends no record.
pub const ACCEPT_WAIT: Duration = Duration::from_millis(5);

/// Promises that one partition remembers. It limits the number of concurrent conditional writes to
/// different keys. They take 256 KiB with keys of 100 bytes, and 4.3 MiB with the longest keys.
pub const PROMISES_MAX: usize = 1_024;

/// Most entries in one Tail answer. The caller asks for more with another call.
pub const TAIL_ENTRIES_MAX: usize = 16_384;

/// Most keys that a node remembers as hot, in all partitions together. A node that starts reads them first.
pub const HOT_KEYS_MAX: usize = 32_768;

/// Longer stored keys are not remembered as hot.
pub const HOT_KEY_BYTES_MAX: usize = 512;

/// Most siblings of one key of `/store`: values from clients that did not know of each other's
/// writes.
pub const SIBLINGS_MAX: usize = 64;

/// Most writes of its own that a client's context can name. After one more, the client may see an
/// older value again.
pub const DOTS_MAX: usize = 16;

/// Longest name of a client of `/store`, in bytes.
pub const CLIENT_BYTES_MAX: usize = 64;

/// Most keys in one answer of a listing. With the longest keys they take 4 MiB.
pub const LIST_ENTRIES_MAX: usize = 1_024;

/// Most bytes of records in one Fetch answer, which always has at least one record.
pub const FETCH_BYTES_MAX: usize = 8 << 20;

/// Shortest interval of background healing. With a shorter one, the checks of a written partition
/// would cost more than a few requests per minute.
pub const HEALING_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Bytes of a snapshot that are read in the background without a pause. At 256 KiB/s this takes 4
/// s, so a restart or an order waits no longer than that.
pub const HEALING_PAGE_BYTES: u64 = 1 << 20;

/// Lowest speed of background healing, in bytes per second. At this speed 64 MiB take about 4
/// minutes, well within the 15 minutes of a checkpoint's lease.
pub const HEALING_BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// Highest speed of background healing, in bytes per second: 67 Mbit/s of a node's network. This is
/// 725 GB per node and day. With more data, a pass takes longer than an interval of one day.
pub const HEALING_BYTES_PER_SECOND_MAX: u64 = 8 << 20;

/// Speed of a scrub that an operator started, in bytes per second.
pub const SCRUB_BYTES_PER_SECOND: u64 = 64 << 20;

/// Time for which an orphan in the store must be unchanged before it may be deleted. It is longer
/// than any backup or restore, and than a holiday of the person who knows the file.
pub const ORPHAN_AGE_MIN: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Findings that a node remembers for its reports. All findings are counted and logged.
pub const FINDINGS_MAX: usize = 64;

/// Longest configuration document in bytes: ten thousand nodes with about 80 bytes each.
pub const CONFIGURATION_BYTES_MAX: usize = 1 << 20;

/// Most values (scalars, lists, maps) in a configuration. An alias counts in full each time it is
/// used.
pub const CONFIGURATION_VALUES_MAX: usize = 100_000;

/// Deepest nesting of a configuration; the grammar needs 6.
pub const CONFIGURATION_DEPTH_MAX: usize = 16;

/// Longest published document: the configuration, and two tables of 4,096 partitions with up to 16
/// bucket names of 64 bytes each.
pub const PUBLISHED_BYTES_MAX: usize = 16 << 20;

/// Longest name of a node, bucket, deployment, coordinator or zone, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// Most buckets of one deployment.
pub const BUCKETS_MAX: usize = 1_024;

/// Most buckets that hold one partition.
pub const BUCKETS_PER_KEY_MAX: usize = 16;

/// Most replicas of one partition. Every write goes to all of them.
pub const REPLICAS_MAX: usize = 64;

/// Most ring points of one bucket of weight 1.
pub const POINTS_PER_BUCKET_MAX: usize = 10_000;

/// Largest weight of a bucket. The smallest is 1 divided by this.
pub const BUCKET_WEIGHT_MAX: f64 = 1_000.0;

const _: () = assert!(CONFIGURATION_BYTES_MAX < PUBLISHED_BYTES_MAX);
const _: () = assert!(HEALING_BYTES_PER_SECOND_MIN < HEALING_BYTES_PER_SECOND_MAX);
const _: () = assert!(CATCH_UP_MAX.as_secs() < CALL_DEADLINE.as_secs());
const _: () = assert!(FETCH_BYTES_MAX < FRAME_BYTES_MAX);
// Each listed key comes with 36 bytes in other columns; 64 leaves some room.
const _: () = assert!(LIST_ENTRIES_MAX * (KEY_BYTES_MAX + 64) < FRAME_HEAD_BYTES_MAX);
// A Tail entry has a key, 16 bytes of version, 8 of LSN, 4 of checksum and 4 of length. The number
// of entries alone does not limit the bytes, so a Tail answer is also cut by bytes.
const _: () = assert!(TAIL_ENTRIES_MAX * 64 < FRAME_HEAD_BYTES_MAX);

/// Most versions in the condition of one conditional write.
pub const CONDITION_VERSIONS_MAX: usize = 64;

/// Ballots that one conditional write tries before its client gets an error because other writes
/// keep winning.
pub const CHANGE_TRIES_MAX: usize = 24;
