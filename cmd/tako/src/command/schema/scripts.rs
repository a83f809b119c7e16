//! Reads the folder of numbered scripts, and turns each into the transaction that runs it once.

use std::{
    fs,
    path::{Path, PathBuf},
};

use tako_gateway::digest_of;
use tako_shell::{
    Script, Transaction, commands, decoded, has_odd_space, is_command, sets_foreign_keys,
};

use crate::failure::Failure;

const TABLE: &str = "CREATE TABLE IF NOT EXISTS tako_migrations \
    (number INTEGER PRIMARY KEY, name TEXT NOT NULL, sha256 TEXT NOT NULL, applied_at TEXT NOT NULL)";
/// The pragma only returns rows. This turns them into an error.
const CHECK: &str =
    "UPDATE tako_migrations SET name = NULL WHERE EXISTS (SELECT 1 FROM pragma_foreign_key_check)";
/// One row, with the scripts that a segment has.
pub(super) const APPLIED: &str =
    "SELECT json_group_array(json_array(number, sha256) ORDER BY number) FROM tako_migrations";

/// The scripts of a folder, in the order of their numbers. There is at least one.
#[derive(Debug)]
pub(super) struct Scripts(Vec<Numbered>);

#[derive(Debug)]
struct Numbered {
    number: i64,
    name: String,
    sha256: String,
    /// `None` if it changes nothing.
    script: Option<Script>,
}

impl Scripts {
    pub(super) fn read(folder: &Path) -> Result<Self, Failure> {
        let wrong = |why: String| Failure::invalid(format!("{}: {why}", folder.display()));
        let mut all = Vec::new();
        for entry in fs::read_dir(folder).map_err(|error| wrong(error.to_string()))? {
            let path = entry.map_err(|error| wrong(error.to_string()))?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if let Some(file) = script_at(path, &name) {
                all.push(
                    Numbered::read(&file, &name).map_err(|why| wrong(format!("{name}: {why}")))?,
                );
            }
        }
        all.sort_by(|one, other| (one.number, &one.name).cmp(&(other.number, &other.name)));
        if let Some([one, other]) =
            all.array_windows().find(|[one, other]| one.number == other.number)
        {
            return Err(wrong(format!(
                "{} and {} have the same number; change one",
                one.name, other.name
            )));
        } else if all.is_empty() {
            return Err(wrong("there is no script such as 001_books.sql".to_owned()));
        }
        Ok(Self(all))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn newest(&self) -> &str {
        self.0.last().map_or("", |script| &script.name)
    }

    /// The number of scripts that a segment has, by the result of [`APPLIED`]. They must be the first ones.
    pub(super) fn count_in(&self, applied: &str) -> Result<usize, String> {
        let applied: Vec<(i64, String)> = serde_json::from_str(applied)
            .map_err(|_| "its table tako_migrations has rows of another program".to_owned())?;
        for (at, (number, sha256)) in applied.iter().enumerate() {
            match self.0.get(at).filter(|script| script.number <= *number) {
                None => return Err(format!("it has script {number}, which the folder lacks")),
                Some(Numbered { number: own, name, .. }) if own < number => {
                    return Err(format!(
                        "it has script {number}, but not the earlier {name}; give that a higher number"
                    ));
                }
                Some(script) if script.sha256 != *sha256 => {
                    return Err(format!(
                        "{} has changed since it ran; put it back, and add a new script",
                        script.name
                    ));
                }
                Some(_) => {}
            }
        }
        Ok(applied.len())
    }

    /// The transaction of the script at a place. It fails unless the segment has exactly those before it.
    pub(super) fn transaction(&self, at: usize) -> String {
        let Numbered { number, name, sha256, script } = &self.0[at];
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
                "{name} would leave rows that violate foreign keys; PRAGMA foreign_key_check lists such rows"
            ));
        }
        let placed = error.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
        Some(
            match placed.and_then(|(line, rest)| {
                Some((script.as_ref()?.input_line(line.parse().ok()?)?, rest))
            }) {
                Some((line, rest)) => format!("{name}, line {line}: {rest}"),
                None => format!("{name}: {error}"),
            },
        )
    }
}

/// The file of the script that an entry of the folder stands for. Hidden files and scripts that undo are none.
fn script_at(path: PathBuf, name: &str) -> Option<PathBuf> {
    let name = name.to_ascii_lowercase();
    if name.starts_with('.') {
        None
    } else if path.is_dir() {
        ["migration.sql", "up.sql"]
            .into_iter()
            .map(|file| path.join(file))
            .find(|file| file.exists())
    } else {
        (name.ends_with(".sql") && !name.ends_with(".down.sql")).then_some(path)
    }
}

impl Numbered {
    fn read(file: &Path, name: &str) -> Result<Self, String> {
        // Flyway's names begin with a V.
        let digits =
            name.trim_start_matches(['V', 'v']).split(|c: char| !c.is_ascii_digit()).next();
        let number = digits.and_then(|digits| digits.parse().ok());
        let number = number.ok_or("the name does not begin with a number, as in 001_books.sql")?;
        let text = fs::read(file).and_then(decoded).map_err(|error| error.to_string())?;
        // Another checkout of the same script may have other line ends.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let sha256 =
            digest_of(text.trim().as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect();
        let mut all = commands(&text);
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
        Ok(Self { number, name: name.to_owned(), sha256, script })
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
            scripts.0.iter().map(|it| it.number).collect::<Vec<_>>(),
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
        assert_eq!(scripts.count_in(&format!(r#"[[1, "{one}"]]"#)), Ok(1));
        for (applied, cause) in [
            (format!(r#"[[1, "{three}"]]"#), "1.sql has changed"),
            (format!(r#"[[3, "{three}"]]"#), "not the earlier 1.sql"),
            (format!(r#"[[1, "{one}"], [2, "x"]]"#), "script 2, which the folder lacks"),
            (format!(r#"[[1, "{one}"], [3, "{three}"], [4, "x"]]"#), "script 4, which"),
        ] {
            let error = scripts.count_in(&applied).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }
}
