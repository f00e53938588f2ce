//! The console: its routes, and the page in a real browser in front of three processes.
//!
//! `SCREENSHOTS=FOLDER` saves pictures of the page.

mod browser;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::kit::{Node, TestCluster, http, run_with};
use crate::zones::{await_rest, cluster_in, kill};
use browser::Browser;

/// A key with HTML markup. It lies in the first shard.
const HOSTILE_KEY: &str = "<img src=x onerror=alert(1)>";
const HOSTILE_NAME: &str = "<script>alert(2)</script><b>a-name-wider-than-a-phone</b>";

// Keys of the keyboard, as WebDriver names them.
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const END: &str = "\u{e010}";
const LEFT: &str = "\u{e012}";

/// The whole response to a request with one header.
fn request(node: &Node, line: &str, header: &str) -> String {
    let response = http::request(&node.admin, line, &[header], "").unwrap();
    format!("{}{}", response.head, response.text())
}

#[test]
fn the_root_leads_to_the_console_and_only_users_get_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    let browser = "Accept: text/html,application/xhtml+xml,*/*;q=0.8";
    for (line, header, wanted) in [
        ("GET /", browser, "\r\nlocation: console\r\n"),
        ("GET /console/", browser, "\r\nlocation: ../console\r\n"),
        ("GET /console", browser, "\r\ncontent-security-policy: default-src 'none';"),
        ("GET /console/main.js", browser, "\r\ncontent-type: text/javascript"),
        ("GET /console/mod.rs", browser, " 404 "),
        ("POST /console", browser, " 405 "),
        ("POST /", browser, " 404 "),
        ("GET /", "Accept: */*", "\r\nlocation: console\r\n"),
        ("GET /", "Accept: text/html", "\r\nlocation: console\r\n"),
    ] {
        let response = request(&node, line, header);
        assert!(response.contains(wanted), "{line}, {header}: {response}");
    }
    assert_eq!(node.redis("ACL SETUSER default resetpass >secret"), "+OK\r\n");
    node.await_body("/console", "log in");
    assert_eq!(node.get("/console/main.js").code, 401);
}

#[test]
#[ignore = "needs chromium and chromedriver"]
fn the_console_shows_a_cluster_through_load_a_split_and_failures() {
    let cluster = TestCluster::new(3).flags(&["--split-at", "g,n,t"]);
    let [first, _second, third] = cluster.serve_all().try_into().ok().unwrap();
    let browser = Browser::start(&cluster.path().join("browser"));
    let origin = format!("http://{}/", first.admin);
    browser.resize(1440, 1000);
    browser.open(&origin);
    browser.await_text("#verdict", "Healthy: survives the loss of 1 node");
    browser.await_text("#totals", "4 shards");

    let load = start_load(&first);
    load_appears_and_what_clients_chose_stays_text(&browser);
    browser.save_screenshot("load");
    the_keyboard_selects_shards(&browser);
    selection_and_history_survive_a_split(&browser, &first);
    it_fits_a_phone_and_follows_the_theme(&browser);
    let requests = browser.requests();
    assert!(requests.contains(&format!("{origin}overview")), "{requests:?}");
    assert!(requests.iter().all(|url| url.starts_with(&origin)), "{requests:?}");
    drop(load);
    a_hidden_page_asks_for_nothing(&browser, &first);

    third.process.end_by(Signal::KILL);
    browser.await_text("#verdict", "Degraded");
    browser.await_true("$('#nodes tbody tr:nth-child(3) .dot.bad') !== null");
    browser.await_text("#events", "has lost its connection with node 3");
    browser.save_screenshot("failover");
    assert_eq!(browser.errors(), [json!(null); 0]);

    a_user_who_may_only_read_logs_in(&browser, &first);
    first.process.end_by(Signal::KILL);
    browser.await_text("#notice", "Node 1 does not answer. This picture is");
    browser.await_true("document.title.startsWith('No answer')");
    browser.save_screenshot("no-answer");
}

#[test]
#[ignore = "needs chromium and chromedriver"]
fn the_console_shows_a_lost_zone_and_a_lost_majority() {
    let cluster = cluster_in(&["north", "north", "west", "south", "south"]);
    let mut nodes = cluster.serve_all();
    await_rest(&nodes[0]);
    let browser = Browser::start(&cluster.path().join("browser"));
    browser.resize(1440, 1000);
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.await_text("#verdict", "survives the loss of 1 node, or of any one zone");
    browser.await_text("#nodes", "south");
    browser.await_true(&alarming_rows(&[]));

    kill(nodes.drain(3..));
    browser.await_text("#verdict", "zone south is down");
    browser.await_true("!/Node [45]/.test($('#findings').innerText)");
    browser.await_text("#findings", "Zone south is down");
    // The rows are ordered by zone: north, south, west.
    browser.await_true(&alarming_rows(&[2, 3]));
    browser.save_screenshot("lost-zone");

    kill(nodes.pop());
    let (running, ended) = mpsc::channel::<()>();
    let mut client = nodes[0].client();
    let load = std::thread::spawn(move || {
        while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
            client.write("GET a\r\nGET b\r\nGET c\r\nGET d\r\nGET e\r\n");
            (0..5).for_each(|_| drop(client.reply()));
        }
    });
    browser.await_text("#findings", "6 shards have no majority: start node 3, 4, 5.");
    browser.await_true(&alarming_rows(&[2, 3, 4]));
    browser.await_true("$('#figure-refused.bad') !== null");
    browser.await_text("#keys", "No key stands out");
    browser.save_screenshot("lost-majority");
    drop(running);
    load.join().unwrap();
    assert_eq!(browser.errors(), [json!(null); 0]);
    a_thousand_shards_make_no_pattern(&browser);
}

/// A JavaScript expression that is true if exactly these of the five replica rows in the canvas
/// contain strong red.
fn alarming_rows(rows: &[usize]) -> String {
    format!(
        "(() => {{
            const {{ width, height }} = $('#strip');
            const copy = new OffscreenCanvas(width, height).getContext('2d', {{ willReadFrequently: true }});
            copy.drawImage($('#strip'), 0, 0);
            const isRed = (row) => copy.getImageData(200, 27 + row * 19, width - 200, 1).data
                .some((red, at, all) => at % 4 === 0 && red > all[at + 1] + 100 && all[at + 1] < 100);
            return [0, 1, 2, 3, 4].filter(isRed).join() === {}.join();
        }})()",
        json!(rows)
    )
}

/// With leaders assigned round-robin, each node's row must have one even colour, however many
/// shards fall into a pixel column.
fn a_thousand_shards_make_no_pattern(browser: &Browser) {
    let colours = browser.evaluate(
        "Promise.all(['history', 'paint'].map((name) => import(`./console/${name}.js`))).then(([{ History }, { Painter }]) => {
            const nodes = [1, 2, 3].map((node_id) => ({ node_id, runs: true }));
            const shards = Array.from({ length: 1000 }, (_, at) => ({ shard: at, start: `${1000 + at}`,
                leader: at % 3 + 1, replicas: [1, 2, 3], behind: [], reads: 0, writes: 0, lag_entries: 0 }));
            const [overview, history] = [{ nodes, shards, waterfall: [] }, new History()];
            history.add(overview);
            const canvas = document.body.appendChild(document.createElement('canvas'));
            canvas.style.width = '1000px';
            new Painter(canvas, history).paint(overview, { first: 0, count: 1000, selected: 0, measure: 'reads' });
            return new Set(new Uint32Array(canvas.getContext('2d').getImageData(250, 27, 740, 1).data.buffer)).size;
        })",
    );
    assert_eq!(colours, 1);
}

/// Writes the hostile key some hundred times a second, until the result is dropped.
fn start_load(node: &Node) -> mpsc::Sender<()> {
    let mut client = node.client();
    let (running, ended) = mpsc::channel();
    std::thread::spawn(move || {
        assert_eq!(client.ask_value(&format!("CLIENT SETNAME {HOSTILE_NAME}")), "+OK");
        let writes = format!("SET \"{HOSTILE_KEY}\" value\r\n").repeat(20);
        while ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            client.write(&writes);
            (0..20).for_each(|_| drop(client.reply()));
        }
    });
    running
}

fn load_appears_and_what_clients_chose_stays_text(browser: &Browser) {
    browser.await_true("/^[1-9]/.test($('#figure-writes dd').innerText)");
    browser.await_text("#waterfall", "replicate");
    browser.await_text("#keys", HOSTILE_KEY);
    browser.await_text("#clients", HOSTILE_NAME);
    browser.await_text("#shard", "busiest");
    assert_eq!(browser.evaluate("$('main img, main script, main b')"), json!(null));
    // The newest load of the first shard must be darker than that of the last. Read a copy of the
    // canvas, to avoid Chromium's readback warning.
    browser.await_true(
        "(() => {
            const { width, height } = $('#strip');
            const copy = new OffscreenCanvas(width, height).getContext('2d', { willReadFrequently: true });
            copy.drawImage($('#strip'), 0, 0);
            const red = (share) => copy.getImageData(width * share, height - 181, 1, 1).data[0];
            return red(0.2) < red(0.9) - 100;
        })()",
    );
}

fn the_keyboard_selects_shards(browser: &Browser) {
    // Tab past the controls for pause, theme and the measures.
    browser.press(&TAB.repeat(4));
    assert_eq!(browser.evaluate("document.activeElement.id"), "strip");
    browser.press(END);
    browser.await_text("#shard h3", "Shard 4");
    browser.press(LEFT);
    browser.await_text("#shard h3", "Shard 3");
    let spoken = browser.evaluate("$('#strip').ariaValueText");
    assert!(spoken.as_str().unwrap().starts_with("Shard 3 from n, "), "{spoken}");
    browser.press(ESCAPE);
    browser.await_text("#shard h3", "Shard 1");
    browser.press(&format!("{TAB}kiwi"));
    browser.await_text("#shard h3", "Shard 2");
}

fn selection_and_history_survive_a_split(browser: &Browser, node: &Node) {
    let split = run_with(&["shard", "split", "--at", "j", "--admin-addr", &node.admin]);
    assert_eq!(split.code, Some(0), "{split:?}");
    browser.await_text("#totals", "5 shards");
    browser.await_true("$('#strip').ariaValueText.includes(' from j, ')");
    assert_eq!(browser.evaluate("document.activeElement.id"), "find");

    // The second shard is split, and the last two are merged. As text, `\xff` would sort before `a`.
    let mapped = browser.evaluate(
        r"import('./console/history.js').then(({ History }) => {
            const history = new History();
            const add = (...starts) => history.add({ nodes: [], waterfall: [], shards: starts.map(
                (start, at) => ({ start, reads: 0, writes: 2 ** at, lag_entries: 0 })) });
            add('', 'a', 'm', '\\xff');
            const [old] = history.samples;
            add('', 'a', 'c', 'm');
            return [...history.values(old, 'requests')];
        })",
    );
    assert_eq!(mapped, json!([1, 2, 2, 12]));
}

fn it_fits_a_phone_and_follows_the_theme(browser: &Browser) {
    browser.await_text("#clients", HOSTILE_NAME);
    browser.resize(390, 844);
    browser.await_true("$('#strip').width < 390");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), 390);
    browser.save_screenshot("phone");
    browser.resize(1440, 1000);

    let is_dark = "parseInt(getComputedStyle(document.body).backgroundColor.slice(4)) < 50";
    assert_eq!(browser.evaluate(is_dark), false);
    let dark = json!({ "features": [{ "name": "prefers-color-scheme", "value": "dark" }] });
    browser.devtools("Emulation.setEmulatedMedia", &dark);
    browser.await_true(is_dark);
    browser.save_screenshot("dark");
    browser.evaluate("$('#theme').focus()");
    browser.press(ENTER);
    browser.await_true(&format!("!({is_dark})"));
}

fn a_hidden_page_asks_for_nothing(browser: &Browser, node: &Node) {
    browser.command("window/minimize", &json!({}));
    browser.await_true("document.hidden && document.title.startsWith('Paused')");
    browser.requests();
    // Let some time pass: two requests for `/overview` take as long as two polls of a visible page.
    (0..2).for_each(|_| assert_eq!(node.get("/overview").code, 200));
    assert_eq!(browser.requests(), [""; 0]);
    browser.command("window/maximize", &json!({}));
    browser.await_text("#connection", "Live");
}

fn a_user_who_may_only_read_logs_in(browser: &Browser, node: &Node) {
    browser.open("about:blank");
    assert_eq!(node.redis("ACL SETUSER viewer on >secret +flotilla.metrics"), "+OK\r\n");
    assert_eq!(node.redis("ACL SETUSER default resetpass >other"), "+OK\r\n");
    node.await_body("/console", "log in");
    browser.open(&format!("http://viewer:secret@{}/console", node.admin));
    browser.await_text("#verdict", "Degraded");
}
