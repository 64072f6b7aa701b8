//! `tidegate demo --serve`: a node whose pipeline loads generated changes, for the console to show.

use std::fs;
use std::io::IsTerminal;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_change::clock::{SystemClock, SystemRandom};
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Clock, Error, Random, Result};
use tidegate_client::{Client, ClientOptions};
use tidegate_server::Config;
use tidegate_server::extension::{Extensions, NodeHandle};

use crate::commands::serve::{Served, serve};
use crate::context::Context;

const PIPELINE: &str = include_str!("shop.yaml");
const LANDING: &str = "landing";
/// The generator stops after an hour, so that a forgotten demo does not fill the disk.
const SECONDS: u32 = 3_600;
const CITIES: [&str; 5] = ["Lisbon", "Mumbai", "Nairobi", "Osaka", "Toronto"];

/// The changes of one source table.
struct Feed {
    directory: &'static str,
    every_seconds: u32,
    events: f64,
    row: fn() -> Value,
}

const FEEDS: [Feed; 4] = [
    Feed {
        directory: "orders",
        every_seconds: 1,
        events: 240.0,
        row: order,
    },
    Feed {
        directory: "payments",
        every_seconds: 2,
        events: 150.0,
        row: payment,
    },
    Feed {
        directory: "inventory",
        every_seconds: 4,
        events: 90.0,
        row: stock,
    },
    Feed {
        directory: "customers",
        every_seconds: 9,
        events: 120.0,
        row: customer,
    },
];

pub(crate) async fn run(context: &Context, http: SocketAddr) -> Result<Served> {
    context.require_local("demo")?;
    let failed = |e| Error::io(context.local.display(), e);
    tidegate_engine::data_directory::create(&context.local, context.lake.as_deref())?;
    let data = context.local.join("demo-serve");
    fs::create_dir_all(data.join(LANDING)).map_err(failed)?;
    let data = data.canonicalize().map_err(failed)?;
    let mut config = Config {
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        lake: Some(data.join("lake").display().to_string()),
        data,
        ..Config::default()
    };
    config.http.listen = Some(http);
    config.sources.directories.push(config.data.join(LANDING));
    context.say("generating demo data; press Ctrl+C to stop");
    serve(context, config, &[install]).await
}

fn install(node: &NodeHandle, extensions: &mut Extensions) -> Result<()> {
    let client = Client::new(ClientOptions::new(node.endpoint()))?;
    let (landing, node) = (node.config().data.join(LANDING), node.clone());
    extensions.tasks.push(Box::pin(async move {
        if let Some(address) = node.config().http.listen {
            show_console(address);
        }
        tokio::select! {
            generated = generate(&client, &landing) => generated,
            () = node.stopped() => Ok(()),
        }
    }));
    Ok(())
}

/// Opens the console in a browser if the demo runs on a terminal.
pub(super) fn show_console(address: SocketAddr) {
    if std::io::stderr().is_terminal() {
        std::thread::spawn(move || open_browser(address));
    }
}

/// The URL is printed too, so a machine without a desktop loses nothing.
fn open_browser(address: SocketAddr) {
    let mut opener = Command::new(if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    });
    opener
        .arg(format!("http://{address}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if address.port() != 0
        && let Err(error) = opener.status()
    {
        tracing::debug!(%error, "failed to open a browser");
    }
}

#[expect(clippy::disallowed_methods, reason = "the pace of the demo")]
async fn generate(client: &Client, landing: &Path) -> Result<()> {
    let quoted = json!(landing.to_string_lossy()).to_string();
    client
        .create_pipeline(&PIPELINE.replace("$LANDING", &quoted), true)
        .await?;
    for second in 0..SECONDS {
        let load = 1.0 + 0.5 * (f64::from(second) / 6.0).sin();
        for feed in FEEDS
            .iter()
            .filter(|feed| second.is_multiple_of(feed.every_seconds))
        {
            feed.write(landing, load)
                .map_err(|e| Error::io(landing.display(), e))?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

impl Feed {
    fn write(&self, landing: &Path, load: f64) -> std::io::Result<()> {
        let (now_ms, mut lines) = (SystemClock.now_ms(), String::new());
        for index in 0..(self.events * load) as i64 {
            let (mut event, mut time) = ((self.row)(), Vec::new());
            write_timestamp(now_ms * 1_000 + index, true, &mut time);
            event["updated_at"] = String::from_utf8_lossy(&time).into();
            event["op"] = if below(40) == 0 { "delete" } else { "upsert" }.into();
            lines += &format!("{event}\n");
        }
        let (directory, staged) = (landing.join(self.directory), landing.with_extension("tmp"));
        fs::create_dir_all(&directory)?;
        fs::write(&staged, lines)?;
        fs::rename(staged, directory.join(format!("{now_ms}.jsonl")))
    }
}

fn order() -> Value {
    let (id, status) = (
        below(20_000),
        one_of(&["placed", "paid", "shipped", "delivered"]),
    );
    json!({"order_id": id, "customer_id": id % 1_500, "status": status, "total": price(id)})
}

/// A few amounts are invalid, to fill the rejects page.
fn payment() -> Value {
    let (id, method) = (below(20_000), one_of(&["card", "transfer", "wallet"]));
    let amount = if below(400) == 0 {
        "n/a".to_owned()
    } else {
        price(id)
    };
    json!({"payment_id": id + 500_000, "order_id": id, "method": method, "amount": amount})
}

fn stock() -> Value {
    json!({"product_id": below(800), "warehouse": one_of(&CITIES), "in_stock": below(500)})
}

fn customer() -> Value {
    let tier = one_of(&["bronze", "silver", "gold"]);
    json!({"customer_id": below(1_500), "city": one_of(&CITIES), "tier": tier})
}

fn price(order: u64) -> String {
    format!("{}.{:02}", 5 + order * 37 % 400, order % 100)
}

fn below(limit: u64) -> u64 {
    SystemRandom.next_u64() % limit
}

fn one_of(values: &[&'static str]) -> &'static str {
    values[below(values.len() as u64) as usize]
}
