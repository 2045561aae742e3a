//! Takes the scheduled backups. The member that claims one in the catalog runs `trellis-cli backup --keep`, so that
//! a hung backup volume cannot affect the node.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::actors::connection::handles::Handles;
use crate::actors::connection::local_cli::{LocalCli, cli_program};
use crate::actors::runtime::catalog::NoChange;
use crate::actors::runtime::settings::Backups;
use crate::actors::runtime::wait::wait_until_async;
use crate::base::error::OwnedError;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::disk::Room;
use crate::jobs::backup::LastBackup;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Other members wait this long for the one that took the last backup, so that the backups stay on one node.
const PRECEDENCE_MS: u64 = 3_000;
/// A backup that takes longer has hung.
const BACKUP_MAX: Duration = Duration::from_secs(12 * 3_600);
const ERROR_CHARS_MAX: usize = 500;

pub(super) async fn run(handles: Handles) {
    let Some(backups) = &handles.live.backups else { return };
    if !cli_program().exists() {
        tracing::error!(path = %cli_program().display(), "scheduled backups need this program, which is missing");
    }
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(claimed) = claim(&handles, backups).await else { continue };
        let result = timeout(BACKUP_MAX, take(&handles, backups)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        match &result {
            Ok(path) => tracing::info!(path, "backup complete"),
            Err(error) => tracing::error!(%error, "backup failed"),
        }
        let finished =
            claimed.clone().finish(result.map_err(|it| it.to_string().chars().take(ERROR_CHARS_MAX).collect()));
        // The other members wait for as long as the claim stands.
        let is_replaced = async || replace(&handles, &claimed, &finished).await.is_ok();
        wait_until_async(POLL_INTERVAL, &|| Box::pin(is_replaced())).await;
    }
}

/// Claims the next attempt if it is due, and returns the new record.
async fn claim(handles: &Handles, backups: &Backups) -> Option<LastBackup> {
    let view = handles.view.load_full();
    let me = handles.identity.node.as_str();
    let now = handles.clock.wall_ms();
    let last = LastBackup::of(&handles.catalog().load());
    let started = handles.clock.started_wall_ms();

    // A claim of this node that it finds here is one whose outcome was unknown.
    let is_running = view.others().any(|(ix, peer)| {
        peer.member.id.as_str() == last.attempt_node
            && Some(peer.member.incarnation) == last.running
            && view.may_answer(ix)
    });
    if last.running.is_some() {
        if !is_running {
            let ended = LastBackup { attempt_time: now, ..last.clone() }.finish(Err("it was interrupted".into()));
            // After a failure, the next poll tries again.
            let _ = replace(handles, &last, &ended).await;
        }
        return None;
    }

    let delay: UnixMs = match (last.attempt_node == me, &last.error) {
        _ if last.attempt_node.is_empty() || !view.is_replicated() => 0,
        (true, None) => 0,
        (false, _) => PRECEDENCE_MS,
        // Another member's disk may have room.
        (true, Some(_)) => 2 * PRECEDENCE_MS,
    };
    let is_due = now >= last.next_attempt(&backups.schedule, started, now).saturating_add(delay);
    if !is_due || !view.supports(Feature::Settings) {
        return None;
    }
    handles.check_readiness(&handles.report().await).await.0.is_none().then_some(())?;

    let claimed = LastBackup {
        due: Some(last.due(&backups.schedule, started, now)),
        attempt_time: now,
        attempt_node: me.to_owned(),
        running: Some(handles.identity.incarnation),
        ..last.clone()
    };
    replace(handles, &last, &claimed).await.ok()?;
    (LastBackup::of(&handles.catalog().load()) == claimed).then_some(claimed)
}

/// Changes nothing if the record is no longer `old`.
async fn replace(handles: &Handles, old: &LastBackup, new: &LastBackup) -> Result<(), OwnedError> {
    let edit = |catalog: &_| Ok(if LastBackup::of(catalog) == *old { vec![new.to_change()] } else { Vec::new() });
    handles.change_catalog(NoChange::Fails, &edit).await
}

/// Returns the backup's path.
async fn take(handles: &Handles, backups: &Backups) -> io::Result<String> {
    let keep = backups.keep.to_string();
    let mut args = vec![Path::new("backup"), Path::new("--keep"), Path::new(&keep), &backups.dir];
    let reserve = handles.disk.as_ref().map(|disk| disk.space().reserve_bytes(Room::NoUploads).to_string());
    if let Some((data_dir, reserve)) = handles.live.data_dir.as_ref().zip(reserve.as_ref()) {
        args.extend([Path::new("--data-dir"), data_dir, Path::new("--reserve"), Path::new(reserve)]);
    }
    let spare_dir = handles.live.data_dir.as_ref().unwrap_or(&backups.dir);
    let output = LocalCli::start(handles, &args, Some(spare_dir))?.finish(handles).await?;
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    summary["path"].as_str().map(str::to_owned).ok_or_else(|| io::Error::other("trellis-cli did not name the backup"))
}
