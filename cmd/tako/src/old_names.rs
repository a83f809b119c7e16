//! Accepts the program names and flags of the first Tako, so that old scripts keep working. Pure.
//!
//! Linked as `tako-node`, `tako-proxy`, `tako-coordinator` or `tako-cluster`, the program runs that
//! subcommand. Then `-id`, `-cfg`, `-v`, `-d`, `-l` and `-c ADDRESS PORT` have their old meaning. After
//! `tako node` and the like, only `-id` and `-cfg` do. A flag without an equivalent is refused, and the
//! message names its replacement. All other arguments stay unchanged.
//!
//! Linked as `trough-shell`, the program runs `tako sql`.

use std::{ffi::OsString, path::Path};

/// The name of Trough's shell.
pub(crate) const TROUGH_SHELL: &str = "trough-shell";
const ROLES: [&str; 4] = ["node", "proxy", "coordinator", "cluster"];

/// Returns the advice for a flag that no longer exists.
fn replacement(role: &str, flag: &str) -> Option<&'static str> {
    Some(match (role, flag) {
        (_, "-prof" | "--profiling-file") | ("node", "-p") => {
            "take a profile of the running process, as by `perf record -g -p PID`"
        }
        ("node", "-f" | "--file") => {
            "there is no database file: values lie below --var and in the object store (--store)"
        }
        ("node" | "proxy", "-u" | "--update") => {
            "new configurations are applied automatically; leave the flag out"
        }
        ("cluster", "-s" | "--skip") => {
            "start the other processes by themselves: tako coordinator, tako node, tako proxy"
        }
        _ => return None,
    })
}

/// Translates arguments, which start with the program's name, to their current form.
///
/// # Errors
/// Returns a message for a flag that no longer exists.
pub(crate) fn translate(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, String> {
    let mut arguments = arguments.into_iter();
    let Some(program) = arguments.next() else { return Ok(Vec::new()) };
    let name = Path::new(&program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if name == TROUGH_SHELL {
        return Ok([program, "sql".into()].into_iter().chain(arguments).collect());
    }
    let role = match name.strip_prefix("tako-").filter(|role| ROLES.contains(role)) {
        Some(role) => role.to_owned(),
        None => return after_subcommand(program, arguments),
    };
    let mut out = vec![program, (&role).into()];
    let mut rest = arguments.peekable();
    while let Some(word) = rest.next() {
        if let Some(flag) = word.to_str()
            && let Some(instead) = replacement(&role, flag)
        {
            return Err(format!("{flag} of the first Tako no longer exists: {instead}"));
        }
        match word.to_str() {
            Some("-l") => out.push("--log-file".into()),
            Some("-id") => out.push("--id".into()),
            Some("-cfg") => out.push("--config".into()),
            Some("-v") => out.push("--var".into()),
            Some("-d" | "--debug") => out.extend(["--log".into(), "debug".into()]),
            Some("-c" | "--coordinator") => {
                out.push("--coordinator".into());
                let mut address = rest.next().unwrap_or_default();
                let port =
                    |next: &OsString| next.to_str().is_some_and(|t| t.parse::<u16>().is_ok());
                if let Some(port) = rest.next_if(port) {
                    address.push(":");
                    address.push(port);
                }
                out.push(address);
            }
            _ => out.push(word),
        }
    }
    Ok(out)
}

/// Translates the arguments of a subcommand such as `tako node`. Without this, an old flag of several letters
/// would be read as several flags: `-prof x` as the port `rof`.
fn after_subcommand(
    program: OsString,
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<Vec<OsString>, String> {
    let mut out = vec![program];
    out.extend(arguments.next());
    let is_role = |word: &OsString| word.to_str().is_some_and(|word| ROLES.contains(&word));
    if !out.get(1).is_some_and(is_role) {
        out.extend(arguments);
        return Ok(out);
    }
    for word in arguments {
        match word.to_str() {
            Some("-id") => out.push("--id".into()),
            Some("-cfg") => out.push("--config".into()),
            Some(flag @ "-prof") => {
                let instead = replacement("", flag).unwrap_or_default();
                return Err(format!("{flag} of the first Tako no longer exists: {instead}"));
            }
            _ => out.push(word),
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &str) {
        let words = translate(line.split(' ').map(OsString::from)).expect("all have a place");
        let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        assert_eq!(words.join(" "), expected);
    }

    #[test]
    fn old_program_names_and_flags_read_as_todays() {
        check(
            "/bin/tako-node -id n2 -c localhost 4701 -c other 4702 -v /var/tako -d",
            "/bin/tako-node node --id n2 --coordinator localhost:4701 --coordinator other:4702 \
             --var /var/tako --log debug",
        );
        check("tako-proxy -p 8081 -cfg a.yaml", "tako-proxy proxy -p 8081 --config a.yaml");
        check("tako-proxy -c localhost:4701", "tako-proxy proxy --coordinator localhost:4701");
        check("tako-cluster a.yaml -p 1 -p 2", "tako-cluster cluster a.yaml -p 1 -p 2");
        check("tako node -id n1 -cfg a.yaml", "tako node --id n1 --config a.yaml");
    }

    #[test]
    fn flags_that_are_gone_are_refused_with_what_replaces_them() {
        for (line, instead) in [
            ("tako-proxy -prof x", "perf record"),
            ("tako proxy -prof x", "perf record"),
            ("tako cluster a.yaml -prof x", "perf record"),
            ("tako-node -id n1 -p x", "perf record"),
            ("tako-node -f /var/db", "--store"),
            ("tako-cluster a.yaml -s n1", "tako node"),
        ] {
            let said = translate(line.split(' ').map(OsString::from)).expect_err(line);
            assert!(said.contains(instead), "{line}: {said}");
        }
        check("tako-node -id n1 -l a.log", "tako-node node --id n1 --log-file a.log");
    }

    #[test]
    fn todays_arguments_are_left_alone() {
        check("tako node -c a:1 --id n1", "tako node -c a:1 --id n1");
        check("tako ctl put -id -prof", "tako ctl put -id -prof");
        check("tako", "tako");
        check("other-node -d", "other-node -d");
    }
}
