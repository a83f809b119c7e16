//! `stats`: memcached's names for counters that it also has, and `tako_…` for the rest.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use tako_node_core::local::LocalNode;

use super::{counters::value, port::Port, protocol::Reply, request::VERSION};

/// Writes the counters of a group. An unknown group gets an error.
pub(super) fn write(port: &Port, group: &[u8], reply: &Reply, out: &mut BytesMut) {
    let mut words = group.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let (group, more) = (words.next().unwrap_or_default(), words.next());
    let stats = match group {
        b"" => general(port),
        b"sizes" => vec![("sizes_status", "disabled".to_owned())],
        b"cachedump" if more.is_none() => {
            return line(reply, b"CLIENT_ERROR bad command line\r\n", out);
        }
        // Tako does not count by key prefixes.
        b"detail" => match more {
            Some(b"on" | b"off") => return line(reply, b"OK\r\n", out),
            Some(b"dump") => Vec::new(),
            _ => {
                return line(reply, b"CLIENT_ERROR usage: stats detail on|off|dump\r\n", out);
            }
        },
        b"settings" => settings(port),
        b"reset" => {
            // Other clients read the same counters, so a client cannot reset them.
            return line(reply, b"RESET\r\n", out);
        }
        // memcached counts its slabs here. Tako keeps values in caches and a journal instead.
        b"items" | b"slabs" | b"conns" | b"cachedump" | b"extstore" | b"proxy" => Vec::new(),
        _ => return line(reply, b"ERROR\r\n", out),
    };
    for (name, value) in stats {
        match reply {
            Reply::Text(_) => {
                out.extend_from_slice(format!("STAT {name} {value}\r\n").as_bytes());
            }
            Reply::Binary(reply) => reply.write_stat(name, &value, out),
        }
    }
    line(reply, b"END\r\n", out);
}

fn line(reply: &Reply, text: &[u8], out: &mut BytesMut) {
    match reply {
        Reply::Text(_) => out.extend_from_slice(text),
        Reply::Binary(reply) => reply.write_stat("", "", out),
    }
}

fn general(port: &Port) -> Vec<(&'static str, String)> {
    let counters = &port.counters;
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs());
    let (hits, misses) = (value(&counters.get_hits), value(&counters.get_misses));
    let serving = &port.gateway.serving;
    let own = serving.metrics();
    let config = serving.replica_client().config.current();
    // The records in this process's memory; a proxy has none.
    let held = LocalNode::of(serving.replica_client())
        .map(|local| local.replica().engine().in_memory())
        .unwrap_or_default();
    let mut stats: Vec<(&str, String)> = vec![
        ("pid", std::process::id().to_string()),
        ("uptime", counters.since.elapsed().as_secs().to_string()),
        ("time", seconds.to_string()),
        ("version", VERSION.to_owned()),
        ("pointer_size", usize::BITS.to_string()),
        ("cmd_get", (hits + misses).to_string()),
        ("get_hits", hits.to_string()),
        ("get_misses", misses.to_string()),
        ("curr_items", held.records.to_string()),
        ("total_items", value(&counters.cmd_set).to_string()),
        ("bytes", held.bytes.to_string()),
        ("limit_maxbytes", held.bytes_max.to_string()),
        ("evictions", "0".to_owned()),
        ("threads", tokio::runtime::Handle::current().metrics().num_workers().to_string()),
    ];
    let counted = [
        ("curr_connections", &counters.curr_connections),
        ("total_connections", &counters.total_connections),
        ("cmd_set", &counters.cmd_set),
        ("cmd_flush", &counters.cmd_flush),
        ("cmd_touch", &counters.cmd_touch),
        ("touch_hits", &counters.touch.hits),
        ("touch_misses", &counters.touch.misses),
        ("delete_hits", &counters.delete.hits),
        ("delete_misses", &counters.delete.misses),
        ("incr_hits", &counters.incr.hits),
        ("incr_misses", &counters.incr.misses),
        ("decr_hits", &counters.decr.hits),
        ("decr_misses", &counters.decr.misses),
        ("cas_hits", &counters.cas.hits),
        ("cas_misses", &counters.cas.misses),
        ("cas_badval", &counters.cas_badval),
        ("bytes_read", &counters.bytes_read),
        ("bytes_written", &counters.bytes_written),
        ("tako_cmd_change", &counters.cmd_change),
        ("tako_change_differs", &counters.change_differs),
        ("tako_unavailable", &counters.unavailable),
        ("tako_protocol_errors", &counters.protocol_errors),
        ("tako_reads", &own.reads),
        ("tako_writes", &own.writes),
        ("tako_changes_made", &own.changes),
        ("tako_write_backs", &own.write_backs),
        ("tako_hedges", &own.hedges),
    ];
    stats.extend(counted.map(|(name, counter)| (name, value(counter).to_string())));
    stats.push(("tako_epoch", config.epoch.to_string()));
    stats.push(("tako_partitions", (1u32 << config.partitions_log2()).to_string()));
    stats
}

fn settings(port: &Port) -> Vec<(&'static str, String)> {
    let config = port.gateway.serving.replica_client().config.current();
    let yes = || "yes".to_owned();
    vec![
        ("maxconns", port.gateway.options.connections_max.to_string()),
        ("item_size_max", config.config.cluster.value_bytes_max.to_string()),
        ("evictions", "off".to_owned()),
        ("cas_enabled", yes()),
        (
            "flush_enabled",
            if config.config.cluster.memcached_flush_all { yes() } else { "no".to_owned() },
        ),
        ("binding_protocol", "auto-negotiate".to_owned()),
    ]
}
