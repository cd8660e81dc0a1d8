//! Monotonicity invariant: the log's clock and term never decrease, every new leader has a higher term, and a leader's
//! fencing tokens never decrease.

use sheaf_cluster::{Command, Durable, Entry, Millis, Term, Token};

use super::{Book, Fact, Invariant};

#[derive(Default)]
pub(super) struct Rising {
    clock: Millis,
    term: Term,
    led: Term,
    token: Token,
}

impl Rising {
    fn durable(&mut self, durable: &Durable) -> Result<(), String> {
        if durable.clock < self.clock || durable.term < self.term {
            let (term, clock) = (durable.term, durable.clock);
            return Err(format!("the log went back from term {} at {} to term {term} at {clock}", self.term, self.clock));
        }
        (self.clock, self.term) = (durable.clock, durable.term);
        Ok(())
    }

    fn token(&mut self, token: Token) -> Result<(), String> {
        if token.term != self.led || token < self.token {
            return Err(format!("invalid token {token} in term {}; the previous token was {}", self.led, self.token));
        }
        self.token = token;
        Ok(())
    }
}

impl Invariant for Rising {
    fn name(&self) -> &'static str {
        "monotonicity"
    }

    fn see(&mut self, fact: &Fact<'_>, _: &Book) -> Result<(), String> {
        match fact {
            Fact::Applied { entry, durable, .. } => {
                let before = self.term;
                self.durable(durable)?;
                if matches!(entry, Entry::LeaderStarted { .. }) && durable.term <= before {
                    return Err(format!("a leader started but the term stayed at {before}"));
                }
                Ok(())
            }
            Fact::Recovered { durable } => self.durable(durable),
            Fact::Leads { term } => {
                if *term <= self.led {
                    return Err(format!("a leader with term {term} followed one with term {}", self.led));
                }
                (self.led, self.token) = (*term, Token { term: *term, ..Token::default() });
                Ok(())
            }
            // Only `OpenStage` is checked. `Compute` may reuse an earlier shard layout, together with its older token.
            Fact::Command { command: Command::OpenStage { token, .. }, .. } => self.token(*token),
            _ => Ok(()),
        }
    }
}
