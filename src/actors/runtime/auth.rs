//! Node-wide authentication: verifies passwords on blocking threads, caches successes, throttles failures and writes
//! the audit log. The rules are in `access`.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use ring::hmac;
use tokio::sync::Semaphore;
use ttl_cache::TtlCache;

use super::clock::Clock;
use super::task::spawn_blocking;
use crate::access::budget::Budget;
use crate::access::keys::{BadKeys, ClusterKeys, rotate};
use crate::access::runtime_users::RuntimeUsers;
use crate::access::throttle::{Origin, Throttle, TooMany};
use crate::access::users::{BadUsers, Credentials, Token, Users};
use crate::base::counters::Counter;
use crate::base::id::ClusterName;
use crate::base::mutex::lock;
use crate::base::user::User;
use crate::config::secrets::{Secret, Secrets};

/// How long a verified password is cached.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// Capacity of each password cache.
const CACHE_CAPACITY: usize = 4096;
/// Maximum concurrent verifications. Each takes 19 MiB and tens of milliseconds of CPU time.
const VERIFICATIONS_MAX: usize = 2;
/// Maximum length of a client-supplied name in the log.
const SHOWN_CHARS_MAX: usize = 64;

/// The reason why a login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The name or the password is wrong.
    #[error("wrong name or password")]
    Wrong,
    /// The password was not checked, because the address has too many recent failures.
    #[error("too many wrong passwords")]
    TooMany,
}

impl LoginError {
    /// Returns the counter for this failure.
    pub fn counter(self) -> Counter {
        match self {
            Self::Wrong => Counter::LoginsFailed,
            Self::TooMany => Counter::LoginsPutOff,
        }
    }
}

/// The reason why secrets were rejected. The previous secrets stay in effect.
#[derive(Debug, thiserror::Error)]
pub enum BadSecrets {
    /// The user list is invalid.
    #[error(transparent)]
    Users(#[from] BadUsers),
    /// The cluster keys are invalid.
    #[error(transparent)]
    Keys(#[from] BadKeys),
    /// Authentication cannot be enabled or disabled at runtime.
    #[error("enabling or disabling authentication requires a restart")]
    Mode,
}

/// The users from the files, and the recent results of verifying their passwords for any address.
struct FileUsers {
    users: Users,
    verified: Mutex<TtlCache<Token, Option<Arc<User>>>>,
}

impl FileUsers {
    fn new(users: Users) -> Self {
        Self { users, verified: Mutex::new(TtlCache::new(CACHE_CAPACITY)) }
    }

    /// Verifies a password, which is slow.
    fn verify(&self, credentials: &Credentials) -> Option<Arc<User>> {
        let user = self.users.verify(credentials);
        lock(&self.verified).insert(credentials.token(), user.clone(), CACHE_TTL);
        user
    }
}

/// Authenticates clients and holds the cluster keys. Exists only if secrets are configured.
pub struct Authenticator {
    /// Random, so that cached tokens reveal nothing about passwords.
    token_key: hmac::Key,
    requires_login: bool,
    files: ArcSwap<FileUsers>,
    /// A user in `files` hides the one with its name here.
    runtime_users: OnceLock<Arc<RuntimeUsers>>,
    keys: ArcSwap<ClusterKeys>,
    /// Without a key file, the passwords from which `keys` derive.
    key_passwords: Mutex<Vec<Secret>>,
    cluster: ClusterName,
    /// Also keyed by origin, so that a cache hit cannot confirm a guess from another address without throttling.
    cached: Mutex<TtlCache<(Origin, Token), Arc<User>>>,
    /// The wrong passwords that the throttle has counted.
    failed: Mutex<TtlCache<(Origin, Token), ()>>,
    throttle: Mutex<Throttle>,
    refusals: Mutex<Budget>,
    verifications: Arc<Semaphore>,
}

impl std::fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard")
            .field("asks_clients", &self.requires_login)
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

fn uptime_ms(clock: &Clock) -> u64 {
    u64::try_from(clock.uptime().as_millis()).unwrap_or(u64::MAX)
}

impl Authenticator {
    /// Creates an authenticator, or returns `None` if no secrets are configured.
    ///
    /// # Errors
    /// Returns [`BadSecrets`] if the users or keys are invalid.
    pub fn new(secrets: &Secrets, cluster: &ClusterName) -> Result<Option<Arc<Self>>, BadSecrets> {
        Self::with_previous(secrets, None, cluster)
    }

    /// Like [`Self::new`], with a second password for the default user.
    pub(crate) fn with_previous(
        secrets: &Secrets,
        previous: Option<&Secret>,
        cluster: &ClusterName,
    ) -> Result<Option<Arc<Self>>, BadSecrets> {
        if !secrets.requires_auth() {
            return Ok(None);
        }

        let token_key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        let users = Users::new(secrets, &token_key)?.with_previous(previous, &token_key)?;

        let key_passwords = previous.into_iter().chain(&secrets.password).filter(|_| secrets.cluster_keys.is_empty());
        let key_passwords = Vec::from_iter(key_passwords.cloned());
        let keys = match key_passwords[..] {
            [] => ClusterKeys::new(secrets, cluster, rand::random())?,
            _ => ClusterKeys::of_passwords(&key_passwords, cluster),
        };

        let authenticator = Self {
            files: ArcSwap::from_pointee(FileUsers::new(users)),
            runtime_users: OnceLock::new(),
            keys: ArcSwap::from_pointee(keys),
            key_passwords: Mutex::new(key_passwords),
            cluster: cluster.clone(),
            requires_login: secrets.requires_client_auth(),
            token_key,
            cached: Mutex::new(TtlCache::new(CACHE_CAPACITY)),
            failed: Mutex::new(TtlCache::new(CACHE_CAPACITY)),
            throttle: Mutex::default(),
            refusals: Mutex::default(),
            verifications: Arc::new(Semaphore::new(VERIFICATIONS_MAX)),
        };
        Ok(Some(Arc::new(authenticator)))
    }

    /// Reloads the secrets. Changed or removed users must log in again. A cluster key derived from the password is not
    /// updated, because members that reload at different times would reject each other.
    ///
    /// # Errors
    /// Returns [`BadSecrets`] and changes nothing.
    pub fn change(&self, secrets: &Secrets) -> Result<(), BadSecrets> {
        self.change_with_previous(secrets, None)
    }

    /// Like [`Self::change`], with a second password for the default user. A derived cluster key follows that rotation.
    #[doc(hidden)]
    pub fn change_with_previous(&self, secrets: &Secrets, previous: Option<&Secret>) -> Result<(), BadSecrets> {
        if !secrets.requires_auth() || secrets.requires_client_auth() != self.requires_login {
            return Err(BadSecrets::Mode);
        }
        let users = Users::new(secrets, &self.token_key)?.with_previous(previous, &self.token_key)?;
        let keys = ClusterKeys::given(secrets)?;
        self.files.store(Arc::new(FileUsers::new(users.inherit_from(&self.files.load().users))));
        if let Some(runtime_users) = self.runtime_users.get() {
            for user in self.files.load().users.all() {
                runtime_users.log_out(user.name());
            }
        }
        match (keys, &secrets.password) {
            (Some(keys), _) => self.keys.store(Arc::new(keys)),
            (None, Some(password)) => self.rotate_derived_key(password, previous),
            (None, None) => {}
        }
        Ok(())
    }

    fn rotate_derived_key(&self, password: &Secret, previous: Option<&Secret>) {
        let mut accepted = lock(&self.key_passwords);
        match rotate(&accepted, password, previous) {
            Some(next) if next.iter().all(|it| accepted.contains(it)) && next[0] == accepted[0] => {}
            Some(next) => {
                self.keys.store(Arc::new(ClusterKeys::of_passwords(&next, &self.cluster)));
                *accepted = next;
            }
            None => tracing::warn!(
                "password changed, but the cluster key still derives from the old one: members started with the new one \
                 are refused. Use --previous-password-file or --cluster-key-file"
            ),
        }
    }

    /// Lets run-time users log in.
    pub(crate) fn attach(&self, runtime_users: Arc<RuntimeUsers>) {
        self.runtime_users.get_or_init(|| runtime_users);
    }

    /// Returns true if clients must authenticate.
    pub fn requires_login(&self) -> bool {
        self.requires_login
    }

    /// The current cluster keys.
    pub fn keys(&self) -> Arc<ClusterKeys> {
        self.keys.load_full()
    }

    /// The users from the files, by name.
    pub fn users(&self) -> Vec<Arc<User>> {
        self.files.load().users.all().cloned().collect()
    }

    /// Authenticates a client that connected from `from`.
    ///
    /// # Errors
    /// Returns [`LoginError`] if the credentials are wrong or the address is throttled.
    pub async fn log_in(
        self: &Arc<Self>,
        clock: &Clock,
        from: Option<IpAddr>,
        (name, password): (&[u8], &[u8]),
    ) -> Result<Arc<User>, LoginError> {
        let origin = Origin::from(from);
        let credentials = Credentials::new(&self.token_key, name, password);
        let known = || self.known(origin, credentials.as_ref()?);
        if let Some(answer) = known() {
            return answer;
        }

        let reservation =
            lock(&self.throttle).reserve_attempt(origin, uptime_ms(clock)).map_err(|TooMany| LoginError::TooMany)?;
        if let Some(wait_ms) = reservation {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        let permit = self.verifications.clone().acquire_owned().await.expect("the semaphore is never closed");

        // While this attempt was queued, another may have tried the same password or used up the unthrottled attempts.
        if let Some(answer) = known() {
            return answer;
        }
        if reservation.is_none() && !lock(&self.throttle).is_free(origin, uptime_ms(clock)) {
            return Err(LoginError::TooMany);
        }
        // The results of other addresses count only from here on, or they would confirm guesses without the throttle.
        if let Some(user) = credentials.as_ref().and_then(|credentials| self.find_quickly(credentials)) {
            return self.record(origin, credentials.as_ref(), user, clock);
        }

        let authenticator = self.clone();
        let clock = *clock;
        // A disconnect drops this future but not the blocking task, so the task holds the permit and records the
        // failure.
        let verified = spawn_blocking(move || {
            let user = credentials.as_ref().and_then(|credentials| authenticator.files.load_full().verify(credentials));
            let answer = authenticator.record(origin, credentials.as_ref(), user, &clock);
            drop(permit);
            answer
        });
        verified.await.unwrap_or(Err(LoginError::Wrong))
    }

    /// Answers credentials that this origin has tried recently. Repeating a stale password is not guessing.
    fn known(&self, origin: Origin, credentials: &Credentials) -> Option<Result<Arc<User>, LoginError>> {
        let attempt = (origin, credentials.token());
        // Removing a password or disabling a run-time user does not revoke it.
        let is_valid =
            |user: &Arc<User>| !user.is_revoked() && user.rules().is_none_or(|it| it.accepts(credentials.password()));
        if let Some(user) = lock(&self.cached).get(&attempt).cloned().filter(is_valid) {
            return Some(Ok(user));
        }
        lock(&self.failed).get(&attempt)?;
        Some(self.find_quickly(credentials)?.filter(is_valid).ok_or(LoginError::Wrong))
    }

    /// Returns `None` if the answer needs [`FileUsers::verify`]. A wrong password of a run-time user does, so that it
    /// takes as long as an unknown name.
    fn find_quickly(&self, credentials: &Credentials) -> Option<Option<Arc<User>>> {
        let name = credentials.name();
        // This comes first, so that a concurrent reload either hides the user or revokes it.
        let runtime_user =
            self.runtime_users.get().and_then(|users| users.verify(name.as_bytes(), credentials.password()));
        let files = self.files.load();
        let runtime_user = runtime_user.filter(|_| !files.users.contains(name));
        runtime_user.map(Some).or_else(|| lock(&files.verified).get(&credentials.token()).cloned())
    }

    /// Updates the caches and the throttle with the result of an attempt.
    fn record(
        &self,
        origin: Origin,
        credentials: Option<&Credentials>,
        user: Option<Arc<User>>,
        clock: &Clock,
    ) -> Result<Arc<User>, LoginError> {
        let attempt = credentials.map(|credentials| (origin, credentials.token()));
        if let Some((attempt, user)) = attempt.zip(user).filter(|(_, user)| !user.is_revoked()) {
            lock(&self.cached).insert(attempt, user.clone(), CACHE_TTL);
            return Ok(user);
        }
        if attempt.is_none_or(|attempt| lock(&self.failed).insert(attempt, (), CACHE_TTL).is_none()) {
            lock(&self.throttle).failed(origin, uptime_ms(clock));
        }
        Err(LoginError::Wrong)
    }

    /// Writes a refusal to the audit log. Lines are rate-limited, and each reports how many were omitted before it.
    pub fn audit_refusal(&self, clock: &Clock, from: &str, user: &[u8], reason: &str) {
        let Some(left_out) = lock(&self.refusals).take(uptime_ms(clock)) else { return };
        let user: String = String::from_utf8_lossy(user).chars().take(SHOWN_CHARS_MAX).collect();
        tracing::warn!(target: "trellis::audit", from, ?user, reason, left_out, "audit: refused");
    }

    /// Writes an administrative action to the audit log.
    pub fn audit_action(&self, from: &str, user: &str, action: &str) {
        let action: String = action.chars().take(2 * SHOWN_CHARS_MAX).collect();
        tracing::info!(target: "trellis::audit", from, user, ?action, "audit: administration");
    }
}

#[doc(hidden)]
pub use crate::actors::deprecated::runtime_auth::*;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::{join, join_all};

    use super::*;
    use crate::access::throttle::{MISTAKES_FREE, TURN_MS_MAX};

    const FROM: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));
    const RIGHT: (&[u8], &[u8]) = (b"default", b"right");

    /// Different wrong passwords.
    fn guesses(count: u64) -> impl Iterator<Item = (&'static [u8], &'static [u8])> {
        (1..=count as usize).map(|length| (RIGHT.0, &[b'x'; 64][..length]))
    }

    fn secrets(password: &str, keys: &[&str]) -> Secrets {
        let cluster_keys = keys.iter().map(|key| format!("{key:32}").into()).collect();
        Secrets { password: Some(password.to_owned().into()), cluster_keys, ..Secrets::default() }
    }

    fn authenticator(secrets: &Secrets) -> Arc<Authenticator> {
        Authenticator::new(secrets, &"a".parse().unwrap()).unwrap().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_login_counts_as_failure() {
        let authenticator = authenticator(&secrets("right", &[]));
        let clock = Clock::os();
        for guess in guesses(MISTAKES_FREE + 2 + TURN_MS_MAX / 1_000) {
            // Poll once and drop, like an HTTP request whose connection closes.
            let _ = authenticator.log_in(&clock, FROM, guess).now_or_never();
            let _all_permits = authenticator.verifications.acquire_many(VERIFICATIONS_MAX as u32).await.unwrap();
        }
        assert_eq!(authenticator.log_in(&clock, FROM, RIGHT).await, Err(LoginError::TooMany));
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_logins_do_not_bypass_throttle() {
        let authenticator = authenticator(&secrets("right", &[]));
        let clock = Clock::os();
        // Queue all attempts first, then verify them one at a time.
        let _other = authenticator.verifications.acquire().await.unwrap();
        let reservation = authenticator.verifications.acquire().await.unwrap();
        let wrong = guesses(2 * MISTAKES_FREE);
        let all = std::iter::once(RIGHT).chain(wrong).chain([RIGHT]);
        let all = join_all(all.map(|credentials| authenticator.log_in(&clock, FROM, credentials)));
        let (answers, ()) = join(all, async { drop(reservation) }).await;
        let count = |wanted| answers.iter().filter(|answer| answer.as_ref().err() == wanted).count();
        assert_eq!(count(Some(&LoginError::Wrong)), MISTAKES_FREE as usize);
        assert_eq!(count(Some(&LoginError::TooMany)), MISTAKES_FREE as usize);
        assert!(answers[0].is_ok() && answers.last().is_some_and(Result::is_ok), "the second is remembered");
    }

    #[tokio::test(start_paused = true)]
    async fn password_cache_is_per_address() {
        let authenticator = authenticator(&secrets("right", &[]));
        let clock = Clock::os();
        assert!(authenticator.log_in(&clock, Some([127, 0, 0, 2].into()), RIGHT).await.is_ok());
        for guess in guesses(MISTAKES_FREE) {
            assert_eq!(authenticator.log_in(&clock, FROM, guess).await, Err(LoginError::Wrong));
        }
        let waits = guesses(MISTAKES_FREE + 2 * TURN_MS_MAX / 1_000).skip(MISTAKES_FREE as usize).chain([RIGHT]);
        let answers = join_all(waits.map(|credentials| authenticator.log_in(&clock, FROM, credentials))).await;
        assert_eq!(answers.last(), Some(&Err(LoginError::TooMany)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stale_password_is_not_throttled_and_works_once_it_is_right() {
        let authenticator = authenticator(&secrets("old", &["key"]));
        let clock = Clock::os();
        let answers = join_all([RIGHT; 100].map(|credentials| authenticator.log_in(&clock, FROM, credentials))).await;
        assert!(answers.iter().all(|answer| *answer == Err(LoginError::Wrong)));
        assert!(lock(&authenticator.throttle).is_free(FROM.into(), uptime_ms(&clock)));
        authenticator.change(&secrets("right", &["key"])).unwrap();
        assert!(authenticator.log_in(&clock, FROM, RIGHT).await.is_ok());
    }

    #[tokio::test]
    async fn a_password_is_hashed_once_for_all_addresses() {
        let authenticator = authenticator(&secrets("right", &["key"]));
        let clock = Clock::os();
        authenticator.log_in(&clock, FROM, RIGHT).await.unwrap();
        for host in 0..=255 {
            let login = authenticator.log_in(&clock, Some([10, 0, 0, host].into()), RIGHT);
            assert!(tokio::task::unconstrained(login).now_or_never().unwrap().is_ok());
        }
    }

    #[tokio::test]
    async fn a_login_lasts_while_its_password_is_the_current_or_the_previous_one() {
        let authenticator = authenticator(&secrets("right", &["key"]));
        let clock = Clock::os();
        let old = authenticator.log_in(&clock, FROM, RIGHT).await.unwrap();
        let new = secrets("new", &["key"]);
        authenticator.change_with_previous(&new, Some(&"right".to_owned().into())).unwrap();
        let updated = authenticator.log_in(&clock, FROM, (RIGHT.0, b"new")).await.unwrap();
        assert!(authenticator.log_in(&clock, None, RIGHT).await.is_ok() && !old.is_revoked());
        authenticator.change(&new).unwrap();
        assert!(old.is_revoked() && !updated.is_revoked());
        assert_eq!(authenticator.log_in(&clock, FROM, RIGHT).await, Err(LoginError::Wrong));
    }

    #[test]
    fn members_without_a_key_file_accept_each_other_throughout_a_rotation() {
        let old = secrets("old", &[]);
        let new = secrets("new", &[]);
        let node = authenticator(&old);
        let restarted = authenticator(&new).keys();
        let before = node.keys();
        node.change_with_previous(&new, old.password.as_ref()).unwrap();
        let during = node.keys();
        node.change(&new).unwrap();
        node.change(&new).unwrap();
        let after = node.keys();
        for (a, b) in [(&before, &during), (&during, &after), (&after, &restarted)] {
            assert!(a.knows(b) && b.knows(a));
        }
    }

    #[test]
    fn password_change_keeps_cluster_key() {
        let changed = |before: &Secrets, after: &Secrets| {
            let authenticator = authenticator(before);
            let keys = authenticator.keys();
            authenticator.change(after).unwrap();
            authenticator.keys().first().id() != keys.first().id()
        };
        assert!(!changed(&secrets("one", &[]), &secrets("two", &[])));
        assert!(changed(&secrets("one", &["one"]), &secrets("one", &["two"])));
    }
}
