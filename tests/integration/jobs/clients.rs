//! Jobs, routes, hooks and the resumable watch through the Rust client and `trellis-cli`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value as Json;
use trellis::client::scheduler::{HookEvent, JobFilter, JobState, Missed, NewHook, NewJob, NewRoute, RouteTarget};
use trellis::client::{Applied, ErrorKind};

use crate::running::cli::{cli, cli_with, expect, row, stdout_of};
use crate::running::{Node, patient_options, program, until};

const HOUR: Duration = Duration::from_secs(3600);
const SECRET: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3";

/// A node with the route `r`.
fn start() -> Node {
    let node = Node::start(&["0"]);
    expect(&cli(&node.main, "route put r --channel news"), 0, "OK\n", "");
    node
}

fn json(at: &str, line: &str) -> Json {
    serde_json::from_str(&stdout_of(&cli(at, &format!("--json {line}")))).expect("JSON")
}

#[track_caller]
fn fails(output: &Output, code: i32, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(reason), "{output:?}");
}

#[tokio::test]
async fn client_manages_jobs() {
    let node = start();
    let client = patient_options().connect([&node.main]).await.unwrap();
    let job = NewJob::after("r", HOUR).meta(&u128::MAX).unwrap();
    let (first, again) = (client.put_job("c", &job).await.unwrap(), client.put_job("c", &job).await.unwrap());
    assert_eq!((&first.id, first.replaced, again.replaced), (&again.id, false, true));
    assert_eq!(client.get_job("c", &first.id).await.unwrap().unwrap().meta.unwrap().get(), u128::MAX.to_string());
    assert_eq!(client.retry_job("c", &first.id).await.unwrap_err().kind(), ErrorKind::Command);

    let id = "a b?c%2F+é";
    client.put_job("c", &NewJob::cron("r", "@yearly", "Asia/Tokyo").missed(Missed::Skip).id(id)).await.unwrap();
    assert_eq!(client.get_job("c", id).await.unwrap().unwrap().missed, Some(Missed::Skip));
    assert!(!client.cancel_job("c", id).await.unwrap().unwrap().running);
    assert_eq!(client.cancel_job("c", id).await, Ok(None));
    let error = client.put_job("c", &NewJob::cron("r", "@daily", "Mars")).await.unwrap_err();
    assert!(error.applied() == Applied::No && error.to_string().contains("timezone"), "{error}");

    let future_ms = 4_000_000_000_000;
    let jobs = [3, 4, 5, 7].map(|ms: u64| NewJob::at("r", future_ms + ms).id(&ms.to_string()));
    assert_eq!(client.put_jobs("c", &jobs).await.unwrap().len(), 4);
    assert_eq!(client.put_jobs("c", &[]).await, Ok(Vec::new()));
    let filter = JobFilter::default().state(JobState::Scheduled).since(future_ms + 3).until(future_ms + 5).limit(2);
    let page = client.list_jobs("c", &filter, None).await.unwrap();
    let rest = client.list_jobs("c", &filter, page.cursor.as_deref()).await.unwrap();
    assert_eq!(page.items.iter().chain(&rest.items).map(|job| job.id.as_str()).collect::<String>(), "345");
}

#[tokio::test]
async fn client_manages_routes_and_hooks() {
    let node = Node::start(&["0"]);
    let client = patient_options().connect([&node.main]).await.unwrap();
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let new = NewRoute::http(&format!("http://{}/", receiver.local_addr().unwrap()));
    let new = new.secret(SECRET).header("x-token", SECRET).attempts(3).keep_done(HOUR);
    let route = client.put_route("web", &new).await.unwrap();
    assert!(matches!(route.target, RouteTarget::Http { signed: true, .. }) && !format!("{new:?}").contains(SECRET));
    assert_eq!((route.retry.attempts, route.retention.done), (3, HOUR));
    assert_eq!(client.list_routes(None).await.unwrap().items, [route]);

    let hook = client.put_hook("h", &NewHook::new("k:", "web").events(&[HookEvent::Set]).transient()).await.unwrap();
    assert!(hook.transient && hook.events == [HookEvent::Set]);
    assert_eq!(client.get_hook("h").await.unwrap().as_ref(), Some(&hook));
    assert_eq!(client.list_hooks(None).await.unwrap().items, [hook]);
    assert_eq!((client.delete_hook("h").await, client.delete_hook("h").await), (Ok(true), Ok(false)));
    assert_eq!((client.delete_route("web").await, client.get_route("web").await), (Ok(true), Ok(None)));
}

#[tokio::test]
#[cfg_attr(unoptimized, ignore = "slow")]
async fn client_resends_a_job_when_a_node_crashes() {
    let nodes = Node::cluster(3);
    let options = patient_options();
    let client = options.connect(nodes.iter().map(|node| &node.main)).await.unwrap();
    client.put_route("r", &NewRoute::publish("news")).await.unwrap();
    client.get_many((0..50).map(|key| key.to_string())).await.unwrap();
    // The client's runtime is blocked, so it learns of the crash only after sending.
    nodes[0].signal("KILL");
    let jobs: Vec<_> = (0..20).map(|_| NewJob::after("r", HOUR)).collect();
    let results = futures_util::future::join_all(jobs.iter().map(|job| client.put_job("c", job))).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(client.list_jobs("c", &JobFilter::default(), None).await.unwrap().items.len(), jobs.len());
}

#[test]
fn cli_delivers_and_retries_a_signed_job() {
    let (node, receiver) = (start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (at, address) = (node.main.as_str(), receiver.local_addr().unwrap());
    let requests = std::thread::spawn(move || {
        [500, 200].map(|status| {
            let (mut stream, mut request) = (receiver.accept().unwrap().0, Vec::new());
            BufReader::new(&stream).read_until(b'}', &mut request).unwrap();
            write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").unwrap();
            String::from_utf8(request).unwrap()
        })
    });
    let mut secret = tempfile::NamedTempFile::new().unwrap();
    write!(secret, "\u{feff}{SECRET}\r\n").unwrap();
    let flags = format!("--url http://{address}/ --secret-file {}", secret.path().display());
    expect(&cli(at, &format!("route create web {flags} --header X-Team:blue --attempts 1")), 0, "OK\n", "");
    expect(&cli(at, r#"job put c j --route web --delay 0s --meta {"z":1.50,"a":2}"#), 0, "j\n", "");
    until("dead", || (json(at, "job list c --state dead")["jobs"][0]["id"] == "j").then_some(()));
    expect(&cli(at, "job retry c j"), 0, "scheduled\n", "");
    until("done", || (json(at, "job get c j")["state"] == "done").then_some(()));
    assert!(stdout_of(&cli(at, "job get c j")).contains(" 500 "));
    for request in requests.join().unwrap() {
        let parts = ["webhook-signature: v1,", "x-team: blue", r#"{"z":1.50,"a":2}"#];
        assert!(parts.iter().all(|part| request.contains(part)), "{request}");
    }
}

#[test]
fn cli_prints_tables_and_exit_codes() {
    let node = start();
    let at = node.main.as_str();
    let typed =
        b"job create c j --route r --at 2099-01-01T01:00:00+01:00\nhook put h --route r --prefix \"\\x1b[2J\\n\"\n";
    expect(&cli_with(at, &[], typed), 0, "j\nOK\n", "");
    assert_eq!(row(&stdout_of(&cli(at, "job list c")), "j"), ["j", "scheduled", "r", "2099-01-01T00:00:00Z", "-"]);
    assert_eq!(row(&stdout_of(&cli(at, "job list")), "c")[..3], ["c", "j", "scheduled"]);
    assert_eq!(row(&stdout_of(&cli(at, "hook list")), "h"), ["h", r"\x1b[2J\n", "set,del,expired", "r", "false"]);
    assert_eq!(row(&stdout_of(&cli(at, "route list")), "r")[..3], ["r", "publish", "news"]);
    expect(&cli(at, "job cancel c j"), 0, "cancelled\n", "");
    expect(&cli(at, "hook delete h"), 0, "deleted\n", "");
    for (line, code, reason) in [
        ("job get c j", 1, "job"),
        ("job delete c j", 1, "job"),
        ("job put c --route missing --delay 1s", 1, "route"),
        ("job put c --route r --cron @never", 1, "cron"),
        ("job put c --route r", 2, "--delay"),
        ("job put c --route r --at tomorrow", 2, "RFC 3339"),
        ("job put c --route r --delay 1s --meta {", 2, "--meta"),
        ("job put c --route r --delay 1s --timezone UTC", 2, "--timezone"),
        ("route put r", 2, "--url"),
        ("watch k* --prefix k", 2, "--prefix"),
    ] {
        fails(&cli(at, line), code, reason);
    }
}

#[test]
fn cli_creates_jobs_in_bulk() {
    let node = start();
    let at = node.main.as_str();
    let create = |input: &str| cli_with(at, &[b"job", b"create", b"c", b"--route=r", b"--file=-"], input.as_bytes());
    let job = "{\"delay\":\"1h\"}\n";
    fails(&create(&format!("{job}# comment\n{{oops}}")), 2, "line 3");
    fails(&create(r#"{"id":"a"} {"id":"a"}"#), 2, "job 2");
    fails(&create(&format!("{job}{{\"cron\":\"x\"}}")), 1, "cron");
    expect(&create("[\n{\"id\":\"a\",\"delay\":\"1h\"},\n{\"id\":\"b\",\"delay\":\"1h\"}]"), 0, "a\nb\n", "");
    assert_eq!(stdout_of(&create(&job.repeat(1100))).lines().count(), 1100);
    let cursor = json(at, "job list c --limit 2")["cursor"].as_str().unwrap().to_owned();
    assert_eq!(json(at, &format!("job list c --cursor {cursor}"))["jobs"].as_array().unwrap().len(), 1100);

    let large = format!("{{\"delay\":\"1h\",\"meta\":\"{}\"}}\n", "x".repeat(250_000));
    fails(&create(&(large.repeat(17) + "{}")), 1, "stored the first 16 jobs; stopped at the batch of jobs 17 to 18");
}

#[test]
fn cli_watch_resumes_after_an_interrupt() {
    let node = Node::start(&["0"]);
    let watch = |flags: &[&str]| {
        let mut command = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
        command.args([&node.main, "watch", "--prefix", "k:"]).args(flags);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut first = watch(&[]);
    first.stderr.as_mut().unwrap().read_exact(&mut [0; 8]).unwrap();
    assert!(Command::new("kill").args(["-INT", &first.id().to_string()]).status().unwrap().success());
    let stderr = String::from_utf8(first.wait_with_output().unwrap().stderr).unwrap();
    expect(&cli_with(&node.main, &[], b"put other v\nput k:1 v\n"), 0, "OK\nOK\n", "");

    let mut second = watch(&["--cursor", stderr.split_once("--cursor ").expect(&stderr).1.trim()]);
    let (sender, lines) = std::sync::mpsc::channel();
    let stdout = BufReader::new(second.stdout.take().unwrap());
    std::thread::spawn(move || stdout.lines().try_for_each(|line| sender.send(line.unwrap())));
    let line = lines.recv_timeout(crate::running::DEADLINE);
    second.kill().unwrap();
    second.wait().unwrap();
    assert_eq!(line.unwrap(), "set      \"k:1\"");
}
