//! The shell's commands, with the texts of `HELP`.

/// Each command's name, then its forms and their effects.
pub(super) const COMMANDS: [(&str, &str); 14] = [
    (
        "CONNECT",
        "CONNECT segment…            use these segments; quote an id that has spaces\n\
                 CONNECT MATCHING regex      use all segments whose ids match",
    ),
    (
        "SELECT",
        "SELECT …                    run on all connected segments; other SQL needs -w and one segment",
    ),
    (
        "REDUCE",
        "REDUCE SELECT … FROM results\n                            run the last query again, and reduce the rows of all segments",
    ),
    (
        "SHOW",
        "SHOW TABLES\nSHOW CREATE TABLE [table]\nSHOW CONNECTIONS\nSHOW SEGMENTS [MATCHING regex]\nSHOW SCHEMAS\nSHOW SCHEMA name",
    ),
    (
        "FORMAT",
        "FORMAT [TABLE|PRETTY|RAW|JSON|CSV]\n                            show or set the format of rows",
    ),
    ("INFILE", "INFILE file                 run a file; plain SQL that writes is one transaction"),
    (
        "EXPORT",
        "EXPORT file.csv|file.json   run the last query again, and save its rows\n\
                EXPORT file                 save the connected segment as an SQLite file",
    ),
    (
        "REGISTER",
        "REGISTER [SCHEMA] name file store a script that makes the tables of new segments",
    ),
    (
        "PROMOTE",
        "PROMOTE                     copy the connected segments to the object store, as SQLite files",
    ),
    ("RELEASE", "RELEASE [segment…]          end the write lock of Trough's ports"),
    ("SHRED", "SHRED SEGMENT segment…      delete segments for good"),
    ("BEGIN", "BEGIN … COMMIT|ROLLBACK     gather statements, and send them as one transaction"),
    ("HELP", "HELP [command]"),
    (
        "QUIT",
        "QUIT, EXIT, BYE, EOF        end the shell, as Ctrl-D does; Ctrl-C ends only the query",
    ),
];

/// The name in [`COMMANDS`] of a word in capitals.
pub(super) fn canonical(word: &str) -> &str {
    match word {
        "EXIT" | "BYE" | "EOF" => "QUIT",
        "?" => "HELP",
        word => word,
    }
}

/// The help for one command, or for all if `topic` is empty.
pub(super) fn help(topic: &str) -> Option<String> {
    let topic = topic.to_ascii_uppercase();
    let found = COMMANDS.iter().filter(|(name, _)| topic.is_empty() || *name == canonical(&topic));
    Some(found.map(|(_, text)| *text).collect::<Vec<_>>().join("\n"))
        .filter(|text| !text.is_empty())
}
