//! Services, with plots of their last hour.

use proto::v1::{
    ListServicesResponse, Service,
    service::{Outage, Sample, Traffic},
};

use super::{
    DisplayOptions, Show, enum_label, findings, format_count, format_counts, serving, style,
    table::{self, Text},
    time::format_time,
};

/// The number of services that the status shows.
const WORST_MAX: usize = 10;
const MINUTES: usize = 60;
/// The minutes that one bar covers in a table.
const TABLE_BAR_MINUTES: usize = 5;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

fn health(service: &Service) -> Text {
    let word = match service.health.as_str() {
        "healthy" if service.served < 1.0 => brief_outage(service),
        health => health,
    };
    Text::new(word).styled(match word {
        "healthy" => style::GREEN,
        "unhealthy" => style::RED,
        "stopped" => style::DIM,
        _ => style::YELLOW,
    })
}

/// Says why keys are unserved while the mesh still calls a service healthy, because the outage is too young for a finding.
fn brief_outage(service: &Service) -> &'static str {
    let peers = service.peers.unwrap_or_default();
    if peers.suspect > 0 || peers.dead > 0 {
        "interrupted"
    } else if peers.alive == 0 && peers.starting == 0 {
        "no peers"
    } else if service.moving > 0 {
        "moving"
    } else if peers.starting > 0 || service.outages.iter().all(is_start) {
        "starting"
    } else {
        "interrupted"
    }
}

fn is_start(outage: &Outage) -> bool {
    let cause = outage.serving.as_ref().map(|serving| serving.cause.as_str());
    matches!(cause, Some("no_owner" | "starting"))
}

/// Most services run no process for single keys, so 0 is left empty.
fn awake_keys(service: &Service) -> Text {
    match service.awake_keys {
        0 => Text::new(""),
        keys => keys.into(),
    }
}

/// Formats a share. Rounding never yields `0%` or `100%`.
fn percent(share: f64) -> String {
    match share > 0.0 && share < 1.0 {
        true => format!("{:.1}%", (share * 100.0).clamp(0.1, 99.9)),
        false => format!("{:.0}%", share * 100.0),
    }
}

/// Formats a number, with a decimal if it is small.
fn figure(value: f64) -> String {
    format!("{value:.*}", usize::from(value > 0.0 && value < 10.0))
}

fn error_share(traffic: &Traffic) -> Option<f64> {
    (traffic.requests_per_second > 0.0).then(|| traffic.errors_per_second / traffic.requests_per_second)
}

fn latency_ms(traffic: &Traffic) -> Option<f64> {
    traffic
        .latency_p99
        .map(|time| time.seconds as f64 * 1e3 + f64::from(time.nanos) / 1e6)
}

/// A figure of the traffic: its name, its value and its format.
type Measure = (&'static str, fn(&Traffic) -> Option<f64>, fn(f64) -> String);

const MEASURES: [Measure; 3] = [
    (
        "requests",
        |traffic| Some(traffic.requests_per_second),
        |rate| figure(rate) + "/s",
    ),
    ("errors", error_share, percent),
    ("p99", latency_ms, |ms| figure(ms) + "ms"),
];

fn traffic_cells(service: &Service) -> [(&'static str, Text); 3] {
    MEASURES.map(|(name, value, format)| {
        let text = service.traffic.as_ref().and_then(value).map(format);
        (name, text.unwrap_or_default().into())
    })
}

/// Returns the share of the requests for each way of failing that has occurred, and that of the requests without a key.
fn failure_lines(traffic: &Traffic) -> Vec<(&'static str, Text)> {
    let requests = traffic.requests_per_second;
    let ways = [
        (traffic.server_errors_per_second, "got a server error"),
        (traffic.abandoned_per_second, "were abandoned by their client"),
        (traffic.undelivered_per_second, "reached no owner"),
        (traffic.overloaded_per_second, "were refused by an overloaded owner"),
    ];
    let ways = ways.into_iter().filter(|(rate, _)| *rate > 0.0);
    let ways = Vec::from_iter(ways.map(|(rate, way)| format!("{} {way}", percent(rate / requests))));

    let mut lines = Vec::new();
    if !ways.is_empty() {
        lines.push(("failures", ways.join(", ").into()));
    }
    let keyless = traffic.keyless_per_second;
    if keyless > 0.0 {
        let share = percent(keyless / (keyless + requests));
        let text = format!("{}/s get 400, which is {share} of all requests", figure(keyless));
        lines.push(("no key", text.into()));
    }
    lines
}

/// Returns a value for each minute of the last hour. The leader's clock may be ahead of this machine's.
fn by_minute(
    samples: &[Sample],
    display: DisplayOptions,
    value: impl Fn(&Sample) -> Option<f64>,
) -> [Option<f64>; MINUTES] {
    let minute = |sample: &Sample| sample.at.unwrap_or_default().seconds / 60;
    let newest = samples.last().map_or(0, minute).max(display.now.as_second() / 60);
    let mut values = [None; MINUTES];
    for sample in samples {
        if let Ok(age @ ..MINUTES) = usize::try_from(newest - minute(sample)) {
            values[MINUTES - 1 - age] = value(sample);
        }
    }
    values
}

fn lowest(values: &[Option<f64>]) -> Option<f64> {
    values.iter().flatten().copied().reduce(f64::min)
}

/// Draws a bar for each value, or a dot if it is unknown. Only 0 gets the lowest bar, and only `top` the highest.
fn plot(values: impl IntoIterator<Item = Option<f64>>, top: f64) -> Text {
    let bar = |value: Option<f64>| match value {
        None => '·',
        Some(value) if value <= 0.0 => BARS[0],
        Some(value) if value >= top => BARS[7],
        Some(value) => BARS[1 + (value / top * 6.0) as usize],
    };
    values.into_iter().map(bar).collect::<String>().into()
}

fn render_last_hour(samples: &[Sample], display: DisplayOptions) -> String {
    let served = by_minute(samples, display, |sample| Some(sample.served));
    let Some(worst) = lowest(&served) else {
        return String::new();
    };
    let mut rows = vec![vec![
        Text::new("served"),
        plot(served, 1.0),
        format!("lowest {}", percent(worst)).into(),
    ]];
    for (name, value, format) in MEASURES {
        let values = by_minute(samples, display, |sample| value(sample.traffic.as_ref()?));
        if let Some(top) = values.into_iter().flatten().reduce(f64::max) {
            rows.push(vec![
                Text::new(name),
                plot(values, top),
                format!("highest {}", format(top)).into(),
            ]);
        }
    }
    format!("\n{}", table::rows(&["figure", "last hour", "extreme"], rows, display))
}

impl Show for Service {
    fn name(&self) -> String {
        format!("service/{}", self.name)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "service",
            "health",
            "served",
            "peers up",
            "req",
            "errors",
            "p99",
            "awake",
            "moves",
            "last hour",
        ];
        if wide {
            header.extend(["shards", "namespaces"]);
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let peers = self.peers.unwrap_or_default();
        let expected: u64 = [peers.alive, peers.starting, peers.suspect, peers.dead]
            .map(u64::from)
            .iter()
            .sum();
        let peers = match expected {
            0 => String::new(),
            _ => format!("{}/{expected}", peers.alive),
        };
        let mut row = vec![
            Text::new(&self.name),
            health(self),
            percent(self.served).into(),
            peers.into(),
        ];
        row.extend(traffic_cells(self).map(|(_, cell)| cell));
        let served = by_minute(&self.last_hour, display, |sample| Some(sample.served));
        row.extend([
            awake_keys(self),
            self.moving.into(),
            plot(served.chunks(TABLE_BAR_MINUTES).map(lowest), 1.0),
        ]);
        if display.wide {
            row.extend([Text::from(self.shards), self.namespaces.join(",").into()]);
        }
        row
    }

    fn details(&self, _: DisplayOptions) -> Vec<(&'static str, Text)> {
        let peers = self.peers.unwrap_or_default();
        let peers = format_counts(&[
            (peers.alive, "alive"),
            (peers.starting, "starting"),
            (peers.suspect, "suspect"),
            (peers.dead, "dead"),
            (peers.stopped, "stopped"),
        ]);
        let shards = format_count(self.shards.into(), "shard");
        let mut lines = vec![
            ("service", Text::new(&self.name)),
            ("health", health(self)),
            (
                "served",
                format!("{} of the keys in {shards}", percent(self.served)).into(),
            ),
            ("namespaces", self.namespaces.join(", ").into()),
            ("peers", peers.into()),
        ];
        lines.push(("awake keys", awake_keys(self)));
        lines.extend(traffic_cells(self));
        lines.extend(self.traffic.iter().flat_map(failure_lines));
        lines.push(("moves", self.moving.into()));
        lines
    }
}

/// The number of a service's outages that fit on a screen beside the rest of its status.
const OUTAGES_SHOWN: usize = 10;

/// Lays out a service without its findings.
pub fn render_state(service: &Service, display: DisplayOptions) -> String {
    let mut out = table::record(service.details(display), display) + &render_last_hour(&service.last_hour, display);
    if !service.outages.is_empty() {
        let shown = if display.wide { usize::MAX } else { OUTAGES_SHOWN };
        let rows = service.outages.iter().take(shown).map(|outage| {
            let fact = outage.serving.clone().unwrap_or_default();
            vec![
                Text::new(&fact.cause),
                serving::state(&fact),
                outage.shards.into(),
                format!("{}/{}", outage.namespace, outage.shard).into(),
                format_time(fact.since.as_ref(), display).into(),
                fact.detail.into(),
            ]
        });
        let header = ["cause", "state", "shards", "such as", "since", "detail"];
        out += &format!("\n{}", table::rows(&header, rows, display));
        if service.outages.len() > shown {
            out += &format!("`-o wide` lists {} more.\n", service.outages.len() - shown);
        }
    }
    if !service.moves.is_empty() {
        let rows = service.moves.iter().map(|one| {
            let moving = one.moving.clone().unwrap_or_default();
            vec![
                format!("{}/{}", one.namespace, one.shard).into(),
                Text::new(&one.from),
                Text::new(&moving.to),
                enum_label(moving.step().as_str_name()).into(),
                format_time(one.since.as_ref(), display).into(),
                Text::new(&one.blocked_by),
            ]
        });
        let header = ["move", "from", "to", "step", "since", "blocked by"];
        out += &format!("\n{}", table::rows(&header, rows, display));
    }
    out
}

/// Lays out a service with its findings.
pub fn render(service: &Service, display: DisplayOptions) -> String {
    let state = render_state(service, display);
    match service.findings.is_empty() {
        true => state,
        false => format!("{state}\n{}", findings::render(&service.findings, 0, &[], display)),
    }
}

/// Lays out the least healthy services of a page. Returns nothing if the page is empty.
pub fn render_worst(mut page: ListServicesResponse, display: DisplayOptions) -> String {
    if page.items.is_empty() {
        return String::new();
    }
    page.items
        .sort_by_key(|service| (service.health != "unhealthy", service.health != "degraded"));
    let rows = page.items.iter().take(WORST_MAX).map(|service| service.row(display));
    let mut out = table::rows(&Service::header(display.wide), rows, display);
    if page.items.len() > WORST_MAX || !page.next_cursor.is_empty() {
        out.push_str("there are more: mesh services list\n");
    }
    out
}
