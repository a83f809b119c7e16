//! Clients of `/sql/` and `/db/` (`sql/stream.rs`). They move money between the accounts of segments that they share.
//!
//! Each move is one transaction: two accounts change, and the table `moves` gets its number. So every read has
//! the same sum, and a checker can judge the order of the moves. Reads ask one segment, or all at once.

mod stream;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};
use tako_checkers::{Transaction, TransactionOutcome};
use tokio::time::{Instant, sleep};

use crate::{
    chance::Chance,
    client::host,
    http::{Answer, HttpClient, NoAnswer},
    notes::Notes,
    world::World,
};

const PATIENCE: Duration = Duration::from_secs(12);
const SEGMENTS: [&str; 2] = ["bank-1", "bank-2"];
const READ: &str = "SELECT (SELECT sum(money) FROM accounts WHERE (SELECT * FROM pragma_integrity_check) = 'ok'), \
    (SELECT group_concat(id, ' ' ORDER BY place) FROM moves)";
const ACCOUNTS: usize = 8;
const MONEY: usize = 100 * ACCOUNTS;
/// Requests after the run until an answer must have come.
const TRIES_AT_END: usize = 50;

/// One client; see the module.
pub struct SqlClient {
    world: World,
    notes: Notes,
    chance: Chance,
    http: HttpClient,
    /// Segments that this client knows to exist.
    made: BTreeSet<&'static str>,
    /// Number of its last move.
    last: u64,
}

impl SqlClient {
    /// Creates the client with the index `n`.
    #[must_use]
    pub fn new(world: &World, notes: &Notes, n: usize, chance: Chance) -> Self {
        let http = HttpClient::new(world.network_of(&host(world.scenario(), n)));
        Self {
            world: world.clone(),
            notes: notes.clone(),
            chance,
            http,
            made: BTreeSet::new(),
            last: 10_000 * n as u64,
        }
    }

    /// Sends requests until `until`. Returns the client for [`Self::check`].
    pub async fn run(mut self, think: Duration, until: Instant) -> Self {
        while Instant::now() < until {
            sleep(self.chance.time(Duration::ZERO, 2 * think)).await;
            let segment = *self.chance.pick(&SEGMENTS);
            if !self.made.contains(segment) {
                self.make_accounts(segment).await;
            } else if self.chance.yes(0.3) {
                let one = self.chance.yes(0.9).then_some(segment);
                match one.filter(|_| self.chance.yes(0.3)) {
                    Some(segment) => _ = self.read_in_transaction(segment).await,
                    None => _ = self.read(one).await,
                }
            } else if self.chance.yes(0.4) {
                self.move_in_transaction(segment).await;
            } else {
                self.move_money(segment).await;
            }
        }
        self
    }

    async fn make_accounts(&mut self, segment: &'static str) {
        let accounts: Vec<String> = (0..ACCOUNTS).map(|n| format!("({n}, 100)")).collect();
        let script = format!(
            "CREATE TABLE accounts (id INTEGER PRIMARY KEY, money); \
             CREATE TABLE moves (place INTEGER PRIMARY KEY, id, note); INSERT INTO accounts VALUES {}",
            accounts.join(",")
        );
        // The key makes it safe to repeat the script, also for another client.
        if self
            .ask(Some(segment), &script, Some("accounts"))
            .await
            .is_ok_and(|answer| answer.status == 200)
        {
            self.made.insert(segment);
        }
    }

    async fn move_money(&mut self, segment: &str) {
        self.last += 1;
        let id = self.last;
        let (from, to) = (self.chance.below(ACCOUNTS), self.chance.below(ACCOUNTS));
        let script = format!(
            "UPDATE accounts SET money = money - 1 WHERE id = {from}; \
             UPDATE accounts SET money = money + 1 WHERE id = {to}; \
             INSERT INTO moves (id, note) VALUES ({id}, '{}') RETURNING place",
            "note ".repeat(self.chance.below(200))
        );
        let key = self.chance.yes(0.3).then(|| format!("move {id}"));
        let invoked_at = self.world.micros();
        let mut outcome = self.send_move(segment, &script, key.as_deref()).await;
        if outcome == TransactionOutcome::Unknown(id)
            && key.is_some()
            && let again @ TransactionOutcome::Appended(..) =
                self.send_move(segment, &script, key.as_deref()).await
        {
            outcome = again;
        }
        self.notes.transacted(
            segment,
            Transaction { invoked_at, returned_at: self.world.micros(), outcome },
        );
    }

    async fn send_move(
        &mut self,
        segment: &str,
        script: &str,
        key: Option<&str>,
    ) -> TransactionOutcome {
        let id = self.last;
        let (name, outcome) = match self.ask(Some(segment), script, key).await {
            Ok(answer) => {
                let text = String::from_utf8_lossy(&answer.body);
                match text.lines().nth(1).and_then(|place| place.parse().ok()) {
                    Some(place) if answer.status == 200 => {
                        ("answered", TransactionOutcome::Appended(id, place))
                    }
                    _ if answer.status != 503 => {
                        self.notes.wrong(format!(
                            "{segment}: a move was answered {}: {text}",
                            answer.status
                        ));
                        ("wrong", TransactionOutcome::Unknown(id))
                    }
                    _ if text.contains("outcome unknown") => {
                        ("of unknown outcome", TransactionOutcome::Unknown(id))
                    }
                    _ => ("refused", TransactionOutcome::Refused(id)),
                }
            }
            Err(NoAnswer::NotSent) => ("not sent", TransactionOutcome::Refused(id)),
            Err(NoAnswer::Lost) => ("lost", TransactionOutcome::Unknown(id)),
        };
        self.notes.count(&format!("transaction {name}"));
        outcome
    }

    /// Reads the sum and the moves of one segment, or of all. Returns `false` if no process answered.
    async fn read(&mut self, one: Option<&str>) -> bool {
        let invoked_at = self.world.micros();
        let Ok(answer) = self.ask(one, READ, None).await else { return false };
        if answer.status == 503 {
            return false;
        }
        let text = String::from_utf8_lossy(&answer.body);
        let rows = text
            .lines()
            .skip(1)
            .filter_map(|row| one.map(|one| (one, row)).or_else(|| row.split_once(',')));
        let rows: Vec<_> = rows.collect();
        let is_once = |id: &&str| rows.iter().filter(|row| row.0 == *id).count() == 1;
        if answer.status != 200
            || !one.map_or_else(|| self.made.iter().all(is_once), |id| is_once(&id))
        {
            self.notes.wrong(format!("a read of {one:?} was answered {}: {text}", answer.status));
            return true;
        }
        for (segment, row) in rows {
            let (sum, moves) = row.split_once(',').unwrap_or_default();
            if sum != MONEY.to_string() {
                self.notes.wrong(format!("{segment}: the accounts have {sum}, not {MONEY}"));
            }
            let outcome = TransactionOutcome::Read(
                moves.split_whitespace().filter_map(|id| id.parse().ok()).collect(),
            );
            self.notes.transacted(
                segment,
                Transaction { invoked_at, returned_at: self.world.micros(), outcome },
            );
        }
        self.notes.count(if one.is_some() {
            "transactions read"
        } else {
            "transactions of all segments read"
        });
        true
    }

    /// Reads once more after the last fault. Then some process must answer.
    pub async fn check(&mut self) {
        for _ in 0..TRIES_AT_END {
            if self.read(None).await {
                return;
            }
            sleep(Duration::from_millis(200)).await;
        }
        self.notes.wrong("no process reads the segments after the last fault".to_owned());
    }

    /// Sends a script to one segment, or to all.
    async fn ask(
        &mut self,
        one: Option<&str>,
        script: &str,
        key: Option<&str>,
    ) -> Result<Answer, NoAnswer> {
        let path =
            one.map_or("/sql/?format=csv&prefix=bank".into(), |id| format!("/sql/{id}?format=csv"));
        self.post(&path, script, key).await
    }

    /// Sends a request to a random process.
    async fn post(
        &mut self,
        path: &str,
        body: &str,
        key: Option<&str>,
    ) -> Result<Answer, NoAnswer> {
        let process = self.chance.pick(&self.world.processes()).clone();
        let mut request = Request::builder().method(Method::POST).uri(path);
        request = request.header(header::HOST, process.as_str());
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let body = Full::new(Bytes::copy_from_slice(body.as_bytes()));
        let request = request.body(body).map_err(|_| NoAnswer::NotSent)?;
        self.http.ask(&process, request, PATIENCE).await
    }
}
