//! The page of the shop, in Chromium.
//!
//! The test also takes the picture in the README. To renew it, run this in the root of the repository:
//!
//! ```text
//! SCREENSHOT="$PWD/docs/race.png" cargo test -p browser
//! ```

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fantoccini::key::Key;
use fantoccini::{Client, ClientBuilder, Locator};
use harness::{Child, Server, free_address};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// Cargo may have to build the shop first.
const BUILD_LIMIT: Duration = Duration::from_secs(1_800);

/// A script that returns the elements whose content is cut off, has to be scrolled, or sticks out at the side.
const FIND_CLIPPED: &str = r#"
    const isTooWide = element => element.scrollWidth > element.clientWidth;
    const isTooHigh = element =>
        element.scrollHeight > element.clientHeight && getComputedStyle(element).overflowY !== "visible";
    return [...document.querySelectorAll("html, header, section, section *")]
        .filter(element => isTooWide(element) || isTooHigh(element))
        .map(element => element.cloneNode().outerHTML);
"#;

/// A browser with a profile of its own.
struct Browser {
    client: Client,
    driver: Child,
    profile: TempDir,
}

impl Browser {
    async fn open(options: Value) -> Self {
        let profile = TempDir::new().unwrap();
        // With `--port=0`, the driver takes a free port of IPv6, and exits if that number is in use in IPv4.
        let addr = free_address();
        let mut command = Command::new("chromedriver");
        let driver = Child::spawn(
            command.arg(format!("--port={}", addr.port())).arg("--enable-chrome-logs"),
        );
        driver.line_matching("started successfully", LIMIT).await;

        let mut args =
            vec!["--headless", "--disable-background-networking", "--disable-component-update"];
        args.extend([
            "--disable-gpu",
            "--disable-sync",
            "--no-first-run",
            "--window-size=1280,1100",
        ]);
        if rustix::process::geteuid().is_root() {
            args.push("--no-sandbox"); // Chromium does not start as root otherwise.
        }
        let folder = format!("--user-data-dir={}", profile.path().display());
        args.push(&folder);
        let mut chrome = json!({ "args": args });
        chrome.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        let capabilities = [("goog:chromeOptions".to_owned(), chrome)];
        let client = ClientBuilder::new(hyper_util::client::legacy::connect::HttpConnector::new())
            .capabilities(capabilities.into_iter().collect())
            .connect(&format!("http://{addr}"))
            .await
            .unwrap();
        Self { client, driver, profile }
    }

    async fn text(&self, selector: &str) -> String {
        self.client.find(Locator::Css(selector)).await.unwrap().text().await.unwrap()
    }

    async fn run(&self, script: &str) -> Value {
        self.client.execute(script, Vec::new()).await.unwrap()
    }

    /// Presses a key where the focus is.
    async fn press(&self, key: Key) {
        let focus = self.client.active_element().await.unwrap();
        focus.send_keys(&char::from(key).to_string()).await.unwrap();
    }

    /// Waits until both sales are over, and returns what they have sold.
    async fn results(&self) -> [String; 2] {
        let over = Locator::XPath("//*[@id='status'][contains(., 'All customers have left')]");
        self.client.wait().at_most(LIMIT).for_element(over).await.unwrap();
        [self.text("#unlocked .sold").await, self.text("#locked .sold").await]
    }

    /// Plays both further scenes, and checks their events. `death` is how the page reports the end of instance A.
    async fn check_scenes(&self, death: &str) {
        for scene in ["#takeover", "#payment"] {
            let button = Locator::Css(&format!("{scene} button"));
            self.client.find(button).await.unwrap().click().await.unwrap();
        }
        for scene in ["#takeover", "#payment"] {
            let is_over = Locator::Css(&format!("{scene} button[aria-disabled=false]"));
            self.client.wait().at_most(LIMIT).for_element(is_over).await.unwrap();
        }
        let takeover = self.text("#takeover .events").await;
        let (before, after) = takeover.split_once(death).unwrap_or_else(|| panic!("{takeover}"));
        assert!(before.contains("A holds the lock") && !before.contains("B holds"), "{takeover}");
        assert!(after.contains("B has exported page 4") && !after.contains("A has"), "{takeover}");
        let payment = self.text("#payment .events").await;
        assert_eq!(payment.matches("-0001").count(), 3, "{payment}");
        assert!(payment.ends_with("Charges: 1."), "{payment}");
    }

    /// Opens the shop's page, and waits for the code, which is the last thing that it loads.
    async fn load(&self, url: &str) {
        self.client.goto(url).await.unwrap();
        let code = Locator::XPath("//pre[@data-code='payment'][contains(., 'replay')]");
        self.client.wait().at_most(LIMIT).for_element(code).await.unwrap();
    }

    async fn check_nothing_is_clipped(&self, width: u32) {
        assert_eq!(self.run("return innerWidth").await, width);
        assert_eq!(self.run(FIND_CLIPPED).await, json!([]), "clipped at {width} pixels");
    }

    /// Saves a picture of the sale, without the rest of the page.
    async fn save_picture(&self, path: &Path) {
        self.run("document.activeElement.blur()").await; // Removes the focus ring.
        let sale = self.client.find(Locator::Css("#sale")).await.unwrap();
        fs::write(path, sale.screenshot().await.unwrap()).unwrap();
    }

    async fn close(self) {
        self.client.clone().close().await.unwrap();
        let lines = self.driver.lines();
        let errors: Vec<_> = lines.iter().filter(|line| line.contains("CONSOLE")).collect();
        assert_eq!(errors, [""; 0], "messages in the console");
    }
}

/// After a failed test, the driver is killed and leaves the browser running.
impl Drop for Browser {
    fn drop(&mut self) {
        let _ = Command::new("pkill").arg("-f").arg(self.profile.path()).status();
    }
}

#[tokio::test]
async fn page_shows_that_only_the_lock_prevents_overselling() {
    let (redis, folder) = (Server::start().await, TempDir::new().unwrap());
    let mut command = Command::new(env!("CARGO"));
    command
        .args(["run", "--quiet", "--package", "shop", "--"])
        .args(["--port", "0", "--database"])
        .arg(folder.path().join("shop.db"))
        .env("LOCK_URL", redis.url())
        .env_remove("REDIS_URL");
    let shop = Child::spawn(&command);
    let line = shop.line_matching("listening on ", BUILD_LIMIT).await;
    let url = line.rsplit(' ').next().unwrap().to_owned();
    let browser = Browser::open(json!({})).await;
    browser.load(&url).await;

    browser.check_nothing_is_clipped(1280).await;
    assert!(browser.text("h1").await.contains("a distributed lock for async Rust"));
    assert_eq!(browser.text("#locked .waiting").await, "0");
    let handler = browser.text("[data-code=race]").await;
    assert!(handler.contains("async fn sell("), "{handler}");
    assert!(include_str!("../race.rs").contains(&handler), "{handler}");

    browser.press(Key::Tab).await; // The link to the guide comes before the button.
    browser.press(Key::Tab).await;
    browser.press(Key::Enter).await;
    let [unlocked, locked] = browser.results().await;
    assert_eq!(locked, "100 sold");
    assert_ne!(unlocked, locked);
    assert!(browser.text("#unlocked .verdict").await.contains("more than there are"));
    assert_eq!(browser.text("#locked .verdict").await, "not one too many");
    if let Some(path) = std::env::var_os("SCREENSHOT") {
        browser.save_picture(path.as_ref()).await;
    }
    check_report(&url).await;

    browser.check_scenes("A is killed").await;
    browser.check_nothing_is_clipped(1280).await;

    // From now on, the locks are in memory.
    browser.run("document.querySelector('button').focus()").await;
    browser.press(Key::Tab).await;
    browser.press(Key::Left).await;
    browser.press(Key::Enter).await;
    assert_eq!(browser.results().await[1], "100 sold");
    assert!(browser.text("#simulated").await.contains("the store is simulated"));
    browser.check_scenes("A dies (simulated)").await;
    browser.check_nothing_is_clipped(1280).await;
    check_report(&url).await;

    browser.client.find(Locator::Css("header a")).await.unwrap().click().await.unwrap();
    let guide = Locator::XPath("//h1[. = 'Your first lock']");
    browser.client.wait().at_most(LIMIT).for_element(guide).await.unwrap();
    browser.close().await;

    let phone = json!({ "mobileEmulation": { "deviceMetrics": { "width": 360, "height": 740 } } });
    let browser = Browser::open(phone).await;
    browser.load(&url).await;
    browser.check_nothing_is_clipped(360).await;
    let script = "return unlocked.offsetTop - locked.offsetTop";
    assert_eq!(browser.run(script).await, 0, "the sales are not side by side");
    browser.close().await;
}

/// Checks what `GET /race` reports after a sale, including the grants, which the page does not show.
async fn check_report(url: &str) {
    let race: Value = reqwest::get(format!("{url}/race")).await.unwrap().json().await.unwrap();
    let (locked, unlocked) = (&race["locked"], &race["unlocked"]);
    assert_eq!(locked["turned_away"], 200);
    for sale in [locked, unlocked] {
        assert_eq!(sale["waiting"], 0);
        assert_eq!(sale["serving"], json!([]));
    }
    assert_eq!(locked["grants"].as_array().unwrap().len(), 300);
    assert_eq!(locked["grants"][299][1], 300);
    assert_eq!(unlocked["grants"], json!([]));
}
