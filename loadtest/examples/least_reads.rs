//! The least program that reads each key once from a file and keeps it in memory: `least_reads FILE KEYS`.
//!
//! It shows how much more the machine charges for each key when there are more of them. It writes the file
//! first, and prints the seconds that the reads took.

use std::{
    collections::HashMap,
    fs::File,
    io::{BufWriter, Write as _},
    os::unix::fs::FileExt as _,
    path::PathBuf,
    time::Instant,
};

use clap::Parser;

/// A record with a value of 100 bytes takes about this much in a table.
const RECORD_BYTES: u64 = 160;
const BLOCK_BYTES: usize = 4096;

#[derive(Parser)]
struct Args {
    /// File to write; it must not exist
    file: PathBuf,
    keys: u64,
}

fn main() -> anyhow::Result<()> {
    let Args { file: path, keys } = Args::parse();
    let mut writer = BufWriter::new(File::create_new(&path)?);
    for key in 0..keys + BLOCK_BYTES as u64 {
        writer.write_all(&[key as u8; RECORD_BYTES as usize])?;
    }
    writer.into_inner()?.sync_all()?;
    let file = File::open(&path)?;
    std::fs::remove_file(&path)?;

    let began = Instant::now();
    let mut block = [0; BLOCK_BYTES];
    let mut kept: HashMap<u64, Box<[u8]>> = HashMap::new();
    for key in 0..keys {
        // A prime scatters the keys over the file, as their hashes do in a table.
        let place = key.wrapping_mul(2_654_435_761) % keys;
        file.read_exact_at(&mut block, place * RECORD_BYTES)?;
        kept.insert(key, block[..RECORD_BYTES as usize].into());
    }
    writeln!(std::io::stdout(), "{}", began.elapsed().as_secs_f64())?;
    Ok(())
}
