//! Compares reads of single rows: a segment's session, and SQLite on a file in WAL mode.
//!
//!     cargo run --profile dist -p tako-sqlite --example point_reads [ROWS]
//!
//! Both run the same statement for random rows, in one thread: first with the key in its text, then prepared
//! with a parameter. Prints the rates of the median round, and the range of the ratios.

use std::{
    error::Error,
    hint::black_box,
    time::{Duration, Instant},
};

use rusqlite::Connection;
use tako_sqlite::{Database, Limits, Script, Session, split_file};

const ROUNDS: usize = 15;
const ROUND: Duration = Duration::from_millis(200);

/// Reads random rows for a while, and returns how many a second.
fn rate(rows: u64, mut read: impl FnMut(u64)) -> f64 {
    let (begun, mut count, mut state) = (Instant::now(), 0_u32, 1_u64);
    while begun.elapsed() < ROUND {
        for _ in 0..100 {
            // xorshift: random enough, and it costs nothing.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            read(state % rows);
        }
        count += 100;
    }
    f64::from(count) / begun.elapsed().as_secs_f64()
}

fn main() -> Result<(), Box<dyn Error>> {
    let rows = std::env::args().nth(1).map_or(Ok(50_000), |text| text.parse())?;
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("rows.db");
    let plain = Connection::open(&path)?;
    plain.execute_batch(&format!(
        "PRAGMA journal_mode=WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, x TEXT); \
         WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         INSERT INTO t SELECT i, printf('%0200d', i) FROM n; PRAGMA wal_checkpoint(TRUNCATE)"
    ))?;
    let (page_bytes, pages) = split_file(&std::fs::read(&path)?)?;
    println!("{rows} rows, {} pages of {page_bytes} bytes", pages.len());
    let (database_bytes, changed_bytes, value_bytes) = (1 << 32, 1 << 26, 1 << 23);
    let limits = Limits { database_bytes, changed_bytes, value_bytes };
    let count = u32::try_from(pages.len())?;
    let mut session = Session::open(Database::new(page_bytes, count, pages, &limits), limits)?;
    let mut script = Script { is_read_only: true, time_millis: 60_000, ..Script::default() };
    for is_prepared in [false, true] {
        let prepared = "SELECT x FROM t WHERE id = ?";
        script.sql = prepared.to_owned();
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let of_segment = rate(rows, |id| {
                match is_prepared {
                    true => script.params = serde_json::json!([id]),
                    false => script.sql = format!("SELECT x FROM t WHERE id = {id}"),
                }
                let mut bytes = 0;
                let ran = session.run(&script, &mut |piece| {
                    bytes += piece.len();
                    Ok(())
                });
                assert!(ran.is_ok() && 200 < bytes, "{ran:?}");
            });
            let mut statement = plain.prepare(prepared)?;
            let of_file = rate(rows, |id| {
                let text = |row: &rusqlite::Row<'_>| row.get::<_, String>(0);
                let read = match is_prepared {
                    true => statement.query_row([id.cast_signed()], text),
                    false => plain.query_row(&format!("SELECT x FROM t WHERE id = {id}"), [], text),
                };
                assert_eq!(black_box(read).map(|text| text.len()), Ok(200));
            });
            rounds.push((of_segment / of_file, of_segment, of_file));
        }
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let ((ratio, segment, file), least, most) =
            (rounds[ROUNDS / 2], rounds[0].0, rounds[ROUNDS - 1].0);
        let name = if is_prepared { "prepared" } else { "as text" };
        println!(
            "{name}: segment {segment:.0}/s, file {file:.0}/s, ratio {ratio:.2} ({least:.2}–{most:.2})"
        );
    }
    Ok(())
}
