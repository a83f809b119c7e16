//! Lists of commands in `--help`, grouped by reader. Each command appears with the first example of its own help.

use std::fmt::Write as _;

use clap::{Command, Subcommand};

/// A heading, and the names of its commands.
pub(crate) type Group = (&'static str, &'static [&'static str]);

/// The template of the help of a command that has the subcommands `S`.
pub(crate) fn template<S: Subcommand>(groups: &[Group]) -> String {
    let all = S::augment_subcommands(Command::new("tako"));
    let (heading, literal) = (all.get_styles().get_header(), all.get_styles().get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in groups {
        let _ = writeln!(text, "\n{heading}{title}:{heading:#}");
        for command in names.iter().filter_map(|name| all.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{:<14}{literal:#}{about}", command.get_name());
            text.extend(example(command).map(|line| format!("{:18}$ {line}\n", "")));
        }
    }
    format!("{text}\n{heading}Options:{heading:#}\n{{options}}{{after-help}}")
}

/// The first example of a command, without its comment.
pub(crate) fn example(command: &Command) -> Option<String> {
    let help = command.get_after_help()?.to_string();
    let line =
        help.strip_prefix("Examples:\n")?.lines().find(|line| line.starts_with("  tako "))?;
    line.trim().split("  ").next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::arguments::Arguments;

    fn each_command(parent: &Command, check: &dyn Fn(&Command, &Command)) {
        for command in parent.get_subcommands().filter(|it| it.get_name() != "sim") {
            check(parent, command);
            each_command(command, check);
        }
    }

    #[test]
    fn each_command_is_listed_and_has_an_example_that_parses() {
        each_command(&Arguments::command(), &|parent, command| {
            let (name, list) = (command.get_name(), parent.clone().render_help().to_string());
            assert!(list.contains(&format!("\n  {name} ")), "{name} is in no group");
            let line = example(command).unwrap_or_else(|| panic!("{name} has no example"));
            let words = line.split(' ').take_while(|word| ![">", "&&"].contains(word));
            assert!(line.contains(name) && Arguments::try_parse_from(words).is_ok(), "{line}");
        });
    }

    #[test]
    fn common_options_have_one_spelling_and_each_result_has_json() {
        const WITHOUT_RESULT: [&str; 6] =
            ["cluster", "node", "proxy", "coordinator", "completions", "man"];
        each_command(&Arguments::command(), &|_, command| {
            let name = command.get_name();
            let option = |long| command.get_arguments().find(|arg| arg.get_long() == Some(long));
            for old in ["output", "segment", "segments", "snapshot", "memcached", "expires"] {
                assert!(option(old).is_none(), "{name} --{old}");
            }
            assert!(option("url").is_none_or(|url| url.get_short() == Some('u')), "{name}");
            let formats = option("format").map(clap::Arg::get_possible_values).unwrap_or_default();
            let has_json = formats.iter().any(|format| format.matches("json", false));
            assert!(
                has_json || command.has_subcommands() || WITHOUT_RESULT.contains(&name),
                "{name}"
            );
        });
    }

    #[test]
    fn no_help_text_has_a_word_of_the_internals() {
        // Keys such as `segment_history` and `.deployments` keep their names. "Whole", "turn" and "bucket" also have
        // ordinary meanings, so only phrases with them are refused.
        let words = "segment|deployment|refill|root|step|flush|tail|uncovered|vote|head";
        let phrases = "is whole|its turn|(its|each|this|new) bucket|buckets";
        let old =
            regex::Regex::new(&format!(r"(?i)[^.\w]({words}|{phrases})(e?s)?\b")).expect("valid");
        let check = |text: &str| assert_eq!(old.find(text).map(|it| it.as_str()), None, "{text}");
        let mut program = Arguments::command();
        program.build();
        check(&program.render_long_help().to_string());
        each_command(&program, &|_, command| {
            check(&command.clone().render_long_help().to_string());
        });
        for (_, text) in tako_shell::COMMANDS {
            check(text);
        }
    }

    #[test]
    fn an_old_spelling_means_the_same_as_the_new_one() {
        for (command, old, new) in [
            ("ctl status", "--output=json", "--format=json"),
            ("bench", "--output=json", "--format=json"),
            ("check a", "--output=json", "--format=json"),
            ("schema apply m", "--segment=a", "--database=a"),
            ("ctl revert --at=-1h", "--segments=a", "--databases=a"),
            ("ctl restore --segment=a", "--snapshot=b", "--backup=b"),
            ("ctl attach a:1:2", "--bucket=b", "--group=b"),
            ("ctl attach a:1:2", "--new-bucket=b", "--new-group=b"),
            ("ctl backup create", "--no-step", "--store-only"),
            ("ctl log", "--at=a:1", "--address=a:1"),
            ("proxy -c a:1", "--host=::1", "--listen=::1"),
            ("cluster", "--memcached=1", "--memcached-port=1"),
            ("token a --key=k --database=d --scope=read", "--expires=2h", "--ttl=2h"),
        ] {
            let [old, new] = [old, new].map(|option| {
                let line = format!("tako {command} {option}");
                format!("{:?}", Arguments::try_parse_from(line.split(' ')).expect(&line))
            });
            assert_eq!(old, new);
        }
    }
}
