//! Reads the folder of numbered scripts, and turns each into the transaction that runs it once.

use std::{fs, path::Path};

use tako_gateway::digest_of;
use tako_shell::{
    Script, Transaction, commands, decoded, has_odd_space, is_command, sets_foreign_keys,
};

use super::{
    directives::upward,
    folder::{self, Found, Version, is_flyway},
};
use crate::{command::sql::printable, failure::Failure};

const TABLE: &str = "CREATE TABLE IF NOT EXISTS tako_migrations \
    (number INTEGER PRIMARY KEY, name TEXT NOT NULL, sha256 TEXT NOT NULL, applied_at TEXT NOT NULL)";
/// The pragma only returns rows. This turns them into an error.
const CHECK: &str =
    "UPDATE tako_migrations SET name = NULL WHERE EXISTS (SELECT 1 FROM pragma_foreign_key_check)";
/// One row, with the scripts that a segment has.
pub(super) const APPLIED: &str = "SELECT json_group_array(json_array(number, name, sha256) ORDER BY number) FROM tako_migrations";

/// The scripts of a folder, in the order of their numbers. There is at least one.
#[derive(Debug)]
pub(super) struct Scripts(Vec<Numbered>);

#[derive(Debug)]
struct Numbered {
    version: Version,
    name: String,
    /// The hash of the whole file, with the part that undoes.
    sha256: String,
    /// The reason why it must not run.
    refusal: Option<String>,
    /// `None` if it changes nothing.
    script: Option<Script>,
}

impl Scripts {
    pub(super) fn read(folder: &Path) -> Result<Self, Failure> {
        let wrong = |why: String| Failure::invalid(format!("{}: {why}", folder.display()));
        let listing = folder::list(folder).map_err(wrong)?;
        for warning in listing.warnings {
            eprintln!("warning: {}", printable(&warning));
        }
        if listing.scripts.is_empty() {
            return Err(wrong("there is no script such as 001_books.sql".to_owned()));
        }
        let read = |found: &Found| {
            Numbered::read(found).map_err(|why| wrong(format!("{}: {why}", found.name)))
        };
        listing.scripts.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Checks that the scripts from a place on may run. Earlier ones need not, because an earlier release may
    /// have run them.
    pub(super) fn check_from(&self, at: usize) -> Result<(), Failure> {
        let refusal = |it: &Numbered| Some(format!("{}: {}", it.name, it.refusal.as_ref()?));
        let why = self.0.iter().skip(at).find_map(refusal);
        why.map_or(Ok(()), |why| Err(Failure::invalid(printable(&why))))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    fn has(&self, version: &Version) -> bool {
        self.0.iter().any(|script| script.version == *version)
    }

    pub(super) fn newest(&self) -> &str {
        self.0.last().map_or("", |script| &script.name)
    }

    /// The number of scripts that a segment has, by the result of [`APPLIED`]. They must be the first ones.
    pub(super) fn count_in(&self, applied: &str) -> Result<usize, String> {
        let rows: Vec<(i64, String, String)> = serde_json::from_str(applied)
            .map_err(|_| "its table tako_migrations has rows of another program".to_owned())?;
        let with_version = |(number, name, sha256): (i64, String, String)| {
            let version = Version::of_name(&name).filter(|version| version.number <= number);
            (version.unwrap_or(Version::of_number(number)), name, sha256)
        };
        let mut applied: Vec<_> = rows.into_iter().map(with_version).collect();
        applied.sort();
        for (at, (version, name, sha256)) in applied.iter().enumerate() {
            match self.0.get(at) {
                // The rest of a name may change.
                Some(script)
                    if script.sha256 == *sha256
                        && script.version.number == version.number
                        && (script.version == *version || !self.has(version)) => {}
                Some(script) if script.version.parts < version.parts => {
                    return Err(format!(
                        "it has script {name}, but not the earlier {}; give that a higher number",
                        script.name
                    ));
                }
                Some(script) if script.version.parts == version.parts => {
                    return Err(format!(
                        "{} has changed since it ran; put it back, and add a new script",
                        script.name
                    ));
                }
                _ => return Err(format!("it has script {name}, which the folder lacks")),
            }
        }
        Ok(applied.len())
    }

    /// The transaction of the script at a place. It fails unless the segment has exactly those before it.
    pub(super) fn transaction(&self, at: usize) -> String {
        let Numbered { version, name, sha256, script, .. } = &self.0[at];
        // Several versions may begin with the same number, such as V1.1 and V1.2.
        let number = format!(
            "max({}, (SELECT coalesce(max(number) + 1, 0) FROM tako_migrations))",
            version.number
        );
        let (name, sql) =
            (name.replace('\'', "''").replace('\n', " "), script.as_ref().map_or("", |it| &it.sql));
        let in_turn =
            format!("CASE WHEN (SELECT count(*) FROM tako_migrations) = {at} THEN '{sha256}' END");
        // The script begins in the first line, so that errors name its own lines.
        format!(
            "{TABLE}; INSERT INTO tako_migrations VALUES ({number}, '{name}', {in_turn}, datetime('now')); {sql}\n;{CHECK}"
        )
    }

    /// The error of that transaction in words; `None` if it only was not the segment's next one.
    pub(super) fn explain(&self, at: usize, error: &str) -> Option<String> {
        let Numbered { name, script, .. } = &self.0[at];
        if error.contains("tako_migrations.sha256") || error.contains("tako_migrations.number") {
            return None;
        } else if error.contains("tako_migrations.name") {
            return Some(format!(
                "{name} would leave rows that violate foreign keys; they may be older than the script, and PRAGMA foreign_key_check lists them"
            ));
        } else if error.contains("VACUUM must be") {
            return Some(format!(
                "{name}: a script is one transaction, so it cannot VACUUM; send that to /sql/<id>"
            ));
        }
        let placed = error.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
        let Some((line, rest)) = placed else { return Some(format!("{name}: {error}")) };
        Some(match line.parse().ok().and_then(|line| script.as_ref()?.input_line(line)) {
            Some(line) => format!("{name}, line {line}: {rest}"),
            None => format!("{name}, at its end: {rest}"),
        })
    }
}

/// The first placeholder of Flyway in a text, such as `${user}`.
fn placeholder_in(text: &str) -> Option<&str> {
    let rest = &text[text.find("${")?..];
    Some(&rest[..=rest.find('}')?])
}

impl Numbered {
    fn read(found: &Found) -> Result<Self, String> {
        let Found { name, version, file, refusal } = found;
        let text = fs::read(file).and_then(decoded).map_err(|error| error.to_string())?;
        // Another checkout of the same script may have other line ends.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let sha256 =
            digest_of(text.trim().as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
        let (text, mut refusal) = match upward(&text) {
            Ok(text) => (text, refusal.clone()),
            Err(why) => (String::new(), Some(why)),
        };
        let mut all = commands(&text);
        let placeholder = all.iter().find_map(|it| Some((it.line, placeholder_in(&it.text)?)));
        if let Some((line, placeholder)) = placeholder.filter(|_| is_flyway(name, 'V')) {
            refusal = Some(format!(
                "line {line}: Tako does not replace placeholders such as {placeholder}; write the value"
            ));
        }
        if let Some(command) = all.iter().find(|command| has_odd_space(&command.text)) {
            return Err(format!(
                "line {}: the statement has a no-break space or the like outside quotes; use plain spaces",
                command.line
            ));
        }
        // Foreign keys are off for the whole script.
        all.retain(|command| sets_foreign_keys(&command.text).is_none());
        let script = match Transaction::of_file(&all, false) {
            Err(error) => {
                return Err(error.line.map_or_else(String::new, |line| format!("line {line}: "))
                    + &error.text);
            }
            Ok(Some(all)) => Some(
                all.script()
                    .ok_or("a script has at most 16 MiB, and cannot set writable_schema")?,
            ),
            Ok(None) => match all.iter().find(|command| is_command(&command.text)) {
                Some(command) => {
                    return Err(format!(
                        "line {}: this is a command of the shell, not SQL",
                        command.line
                    ));
                }
                None => None,
            },
        };
        Ok(Self { version: version.clone(), name: name.clone(), sha256, refusal, script })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> Result<Scripts, String> {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, text).expect("written");
        }
        Scripts::read(folder.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_layouts_of_the_usual_tools_are_read_in_the_order_of_their_numbers() {
        let sql = "CREATE TABLE t (x)";
        let names = [
            "10_c.up.sql",
            "10_c.down.sql",
            "V2__b.SQL",
            "._2_b.sql",
            "0000_a.sql",
            "meta/0000.json",
            "README.md",
            "20261121_d/migration.sql",
        ];
        let scripts = read(&names.map(|name| (name, sql))).expect("scripts");
        assert_eq!(
            scripts.0.iter().map(|it| it.version.number).collect::<Vec<_>>(),
            [0, 2, 10, 20_261_121]
        );
        for (names, cause) in [
            (["1_a.sql", "01_b.sql"], "same number"),
            (["1_a.sql", "b.sql"], "a number"),
            (["a", "b"], "no script"),
        ] {
            let error = read(&names.map(|name| (name, sql))).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }

    /// The names of the scripts among these files, in their order.
    fn order_of(names: &[&str]) -> Vec<String> {
        let files: Vec<_> = names.iter().map(|name| (*name, "CREATE TABLE t (x)")).collect();
        let scripts = read(&files).expect("scripts");
        scripts.check_from(0).expect("all may run");
        scripts.0.into_iter().map(|script| script.name).collect()
    }

    #[test]
    fn versions_of_several_numbers_are_in_their_tools_order_without_the_files_that_undo() {
        let flyway = ["V1__a.sql", "V1.2__b.sql", "V1_10__c.sql", "V2__3_d.sql"];
        assert_eq!(order_of(&[&flyway[..], &["U1.2__b.sql"]].concat()), flyway);
        let diesel = [
            "00000000000000_diesel_initial_setup",
            "20170104120000_a",
            "2026-01-05-093000_b",
            "2026-01-05-093000-0001_c",
            "2026-11-21-170000_d",
        ];
        let files = diesel.map(|name| ["up", "down"].map(|file| format!("{name}/{file}.sql")));
        let files: Vec<&str> = files.iter().flatten().map(String::as_str).collect();
        assert_eq!(order_of(&files), diesel);
        let others = ["1.do.a.sql", "2-b-up.sql", "3.c.sql", "4_scale_down.sql"];
        let undoing = ["1.undo.a.sql", "2-b-down.sql", "3.c.rollback.sql"];
        assert_eq!(order_of(&[&others[..], &undoing].concat()), others);
    }

    #[test]
    fn a_script_that_tako_cannot_follow_is_refused_only_while_a_segment_lacks_it() {
        let sql = "CREATE TABLE t (x)";
        for (files, cause) in [
            ([("1.sql", "-- +goose ENVSUB ON\nCREATE TABLE t (x)"), ("2.sql", sql)], "ENVSUB"),
            ([("V1__a.sql", "INSERT INTO t VALUES ('${user}')"), ("2.sql", sql)], "${user}"),
            ([("1_seed.go", "package m"), ("2.sql", sql)], "1_seed.go"),
            ([("1.a.rollback.sql", sql), ("2.sql", sql)], "undoes"),
        ] {
            let scripts = read(&files).expect("scripts");
            let why = scripts.check_from(0).expect_err(cause).to_string();
            assert!(why.contains(cause) && scripts.check_from(1).is_ok(), "{why}");
        }
        let why = read(&[("V1__a.sql", sql), ("R__views.sql", sql)]).expect_err("refused");
        assert!(why.contains("repeatable"), "{why}");
    }

    #[test]
    fn the_rows_of_earlier_releases_count() {
        let text = "-- migrate:up\nCREATE TABLE t (x);\n-- migrate:down\nDROP TABLE t;";
        let sha256: String =
            digest_of(text.as_bytes()).iter().map(|b| format!("{b:02x}")).collect();
        for (number, first, second) in [
            (1, "V1.1__a.sql", "V1.2__b.sql"),
            (2026, "2026-01-05-093000_a.sql", "2026-11-21-170000_b.sql"),
        ] {
            let scripts = read(&[(first, text), (second, text)]).expect("scripts");
            assert_eq!(scripts.count_in(&format!(r#"[[{number}, "{first}", "{sha256}"]]"#)), Ok(1));
        }
    }

    #[test]
    fn an_error_names_no_line_and_no_statement_that_the_script_lacks() {
        let scripts = read(&[("1.sql", "CREATE TABLE t (x)")]).expect("scripts");
        let explain = |error| scripts.explain(0, error).expect("a failure");
        assert_eq!(
            explain("line 3: foreign key mismatch"),
            "1.sql, at its end: foreign key mismatch"
        );
        assert!(explain("VACUUM must be the only statement").contains("cannot VACUUM"));
    }

    #[test]
    fn a_no_break_space_does_not_become_part_of_a_name() {
        assert!(read(&[("1.sql", "CREATE TABLE t (x DEFAULT 'a\u{a0}b') -- c\u{a0}d")]).is_ok());
        let error = read(&[("1.sql", "CREATE TABLE t (x\u{a0}TEXT)")]).expect_err("refused");
        assert!(error.contains("no-break space"), "{error}");
    }

    #[test]
    fn a_segment_must_have_the_first_scripts_as_they_are_now() {
        let scripts = read(&[("1.sql", "CREATE TABLE a (x);\n"), ("3.sql", "DROP TABLE a")])
            .expect("scripts");
        let saved_otherwise =
            read(&[("1.sql", "\u{feff}CREATE TABLE a (x);\r\n\r\n")]).expect("scripts");
        let [one, three] = [&saved_otherwise.0[0].sha256, &scripts.0[1].sha256];
        assert_eq!(scripts.count_in("[]"), Ok(0));
        assert_eq!(scripts.count_in(&format!(r#"[[1, "1_renamed.sql", "{one}"]]"#)), Ok(1));
        for (applied, cause) in [
            (format!(r#"[[1, "1.sql", "{three}"]]"#), "1.sql has changed"),
            (format!(r#"[[3, "3.sql", "{three}"]]"#), "not the earlier 1.sql"),
            (
                format!(r#"[[1, "1.sql", "{one}"], [2, "2.sql", "x"]]"#),
                "script 2.sql, which the folder lacks",
            ),
            (
                format!(r#"[[1, "", "{one}"], [3, "", "{three}"], [4, "4.sql", "x"]]"#),
                "4.sql, which",
            ),
        ] {
            let error = scripts.count_in(&applied).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }
}
