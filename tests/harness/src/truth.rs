//! Compares what clients saw with what the mesh told its operator. The simulation and the live suite share it.
//!
//! All times are on the clock of the run.

mod causes;
#[cfg(test)]
mod tests;
mod timeline;
mod unwatched;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    time::Duration,
};

use prost_types::Timestamp;
use proto::v1::{ExplainKeyRequest, KeyTimeline, Status, status::Finding};

pub use self::causes::{FaultClass, Injection};

/// A gap of this length is an outage.
const OUTAGE: Duration = Duration::from_secs(10);
/// Under overlapping faults the delays of detection add up, so only an outage of this length must be reported.
const OUTAGE_UNDER_OVERLAP: Duration = Duration::from_secs(15);
/// The time for which a finding may outlast its reason. Rates of errors cover the last 10 s.
const FINDING_LINGERS: Duration = Duration::from_secs(15);
/// The history must have an outage this soon after its end.
pub const RECORDED_WITHIN: Duration = Duration::from_secs(5);

/// An interval of a run.
pub type Period = Range<Duration>;

/// The result of each check of one rule. An error describes a violation.
pub type Checks = Vec<Result<(), String>>;

/// A period in which clients could not reach a key.
#[derive(Debug, Clone)]
pub struct Gap {
    /// The key's namespace.
    pub namespace: String,
    /// The key.
    pub key: String,
    /// The period.
    pub during: Period,
    /// False if it only justifies a finding, as a single failed request or a disabled shard does.
    pub must_be_reported: bool,
}

/// One response to `mesh status`.
#[derive(Debug, Clone)]
pub struct StatusSample {
    during: Period,
    node: u64,
    /// The cluster, and the term of its leader.
    leadership: (String, u64),
    health: String,
    /// The warnings and the critical findings.
    findings: Vec<Finding>,
}

impl StatusSample {
    /// Keeps the verdict of a call that took this period.
    pub fn new(during: Period, mut status: Status) -> Self {
        status.findings.retain(|finding| finding.severity != "notice");
        Self {
            during,
            node: status.answered_by,
            leadership: (status.cluster, status.term),
            health: status.health,
            findings: status.findings,
        }
    }

    /// Returns the health and the findings' names, without any measurement.
    pub fn verdict(&self) -> String {
        let findings = Vec::from_iter(self.findings.iter().map(label));
        format!("{} [{}]", self.health, findings.join(", "))
    }

    fn is_within(&self, period: &Period) -> bool {
        period.start <= self.during.start && self.during.end <= period.end
    }
}

fn label(finding: &Finding) -> String {
    let parts = [&finding.severity, &finding.name, &finding.service, &finding.namespace];
    parts.map(String::as_str).join(" ").trim_end().to_owned()
}

/// The accounts that the clients and the mesh give of one run.
#[derive(Debug, Clone, Default)]
pub struct Accounts {
    /// The wall time at which the run's clock began, since 1970.
    pub origin: Duration,
    /// The time that clients may need to notice that a key is served again.
    pub resolution: Duration,
    /// The service of each namespace that has clients.
    pub services: BTreeMap<String, String>,
    /// The gaps of all keys.
    pub gaps: Vec<Gap>,
    /// The injected faults.
    pub faults: Vec<Injection>,
    /// The rolling deploys and clean stops during which nothing else failed.
    pub deploys: Vec<Period>,
    /// The periods whose history was cut off, as by a restore.
    pub lost: Vec<Period>,
    /// The operator's view, oldest first. A call that failed has no sample.
    pub statuses: Vec<StatusSample>,
    /// The responses to [`Self::questions`], by namespace and key.
    pub timelines: BTreeMap<(String, String), KeyTimeline>,
}

impl Accounts {
    /// Returns the gaps that the mesh has to report.
    pub fn outages(&self) -> impl Iterator<Item = &Gap> {
        let gaps = self.gaps.iter();
        gaps.filter(|gap| gap.must_be_reported && length(&gap.during) >= OUTAGE)
    }

    /// Returns a request of `mesh why` for each key that had an outage. It covers the run until `now`.
    pub fn questions(&self, now: Duration) -> Vec<ExplainKeyRequest> {
        let keys = BTreeSet::from_iter(self.outages().map(|gap| (&gap.namespace, &gap.key)));
        let request = |(namespace, key): (&String, &String)| ExplainKeyRequest {
            namespace: namespace.clone(),
            key: key.clone(),
            // The period ends when the request arrives.
            since: (now * 2).try_into().ok(),
            ..ExplainKeyRequest::default()
        };
        keys.into_iter().map(request).collect()
    }

    /// Returns the name and the checks of each rule.
    pub fn check(&self) -> [(&'static str, Checks); 4] {
        let reported = self.outages().filter_map(|gap| self.check_reported(gap));
        let alarms = self.statuses.iter().map(|sample| self.check_justified(sample));
        let deploys = self.deploys.iter().map(|deploy| self.check_silent(deploy));
        [
            ("outage-reported", reported.collect()),
            ("outage-explained", timeline::check(self)),
            ("no-false-alarm", deploys.chain(alarms).collect()),
            ("uncertainty-ends", unwatched::check(self)),
        ]
    }

    /// A finding about another service does not count. Returns `None` if the outage ends too soon to be judged.
    fn check_reported(&self, gap: &Gap) -> Option<Result<(), String>> {
        let due = gap.during.start + self.tolerance(&gap.namespace, &gap.during)
            ..gap.during.end.saturating_sub(self.resolution);
        let counts = |finding: &Finding| {
            (finding.service.is_empty() && finding.namespace.is_empty()) || self.concerns(finding, &gap.namespace)
        };
        let samples = self.statuses.iter().filter(|sample| sample.is_within(&due));
        let mut wrong = samples.filter(|sample| sample.health == "healthy" || !sample.findings.iter().any(counts));
        let Some(first) = wrong.next() else {
            return (!due.is_empty()).then_some(Ok(()));
        };
        let (last, faults) = (wrong.next_back().unwrap_or(first).during.end, self.describe_faults(gap));
        Some(Err(format!("{gap}, but {first}, and last at {last:.1?}; {faults}")))
    }

    fn check_justified(&self, sample: &StatusSample) -> Result<(), String> {
        let recently = sample.during.start.saturating_sub(FINDING_LINGERS)..sample.during.end;
        for finding in sample.findings.iter().filter(|finding| finding.severity == "critical") {
            let has_clients = self.services.keys().any(|namespace| self.concerns(finding, namespace));
            let mut gaps = self.gaps.iter().filter(|gap| overlap(&gap.during, &recently));
            if has_clients && !gaps.any(|gap| self.concerns(finding, &gap.namespace)) {
                let Finding { summary, detail, .. } = finding;
                return Err(format!(
                    "no request failed during {recently:.1?}, but {sample}: {summary}: {detail}"
                ));
            }
        }
        Ok(())
    }

    /// A deploy must add nothing to the findings that earlier faults have left.
    fn check_silent(&self, deploy: &Period) -> Result<(), String> {
        let before = self.statuses.iter().rfind(|sample| sample.during.end <= deploy.start);
        let known = Vec::from_iter(before.iter().flat_map(|sample| &sample.findings).map(label));
        let samples = Vec::from_iter(self.statuses.iter().filter(|sample| sample.is_within(deploy)));
        if samples.is_empty() {
            return Err(format!("no status responded during the deploy of {deploy:.1?}"));
        }
        for sample in samples {
            let new = sample.findings.iter().find(|finding| !known.contains(&label(finding)));
            if let Some(Finding { summary, detail, .. }) = new {
                return Err(format!(
                    "only a deploy ran during {deploy:.1?}, but {sample}: {summary}: {detail}"
                ));
            }
        }
        Ok(())
    }

    /// Returns true if two faults that can affect a namespace during a period were in effect at once. If an owner and
    /// the leader fail together, no survivor knows which of them stopped a key.
    fn has_overlapping_faults(&self, namespace: &str, during: &Period) -> bool {
        let mut faults = Vec::from_iter(self.faults_during(namespace, during.clone()));
        faults.sort_by_key(|fault| fault.during.start);
        // One fault may hit several peers.
        faults.dedup_by_key(|fault| (fault.during.start, fault.class));
        faults
            .windows(2)
            .any(|pair| overlap(&pair[0].effect(), &pair[1].effect()))
    }

    /// Returns the time for which the mesh may be wrong about a key of a namespace during a period.
    fn tolerance(&self, namespace: &str, during: &Period) -> Duration {
        if self.has_overlapping_faults(namespace, during) {
            OUTAGE_UNDER_OVERLAP
        } else {
            OUTAGE
        }
    }

    /// Returns the period between two times of a timeline. An absent end is the end of the timeline.
    fn period(&self, timeline: &KeyTimeline, since: Option<Timestamp>, until: Option<Timestamp>) -> Period {
        let [since, until] = [since, until].map(|at| {
            let at = at.or(timeline.to).unwrap_or_default();
            Duration::new(at.seconds.unsigned_abs(), at.nanos.unsigned_abs()).saturating_sub(self.origin)
        });
        since..until
    }

    /// Returns the periods that a timeline lists as unwatched.
    fn unwatched(&self, timeline: &KeyTimeline) -> Vec<Period> {
        let listed = timeline.unwatched.iter();
        listed.map(|one| self.period(timeline, one.since, one.until)).collect()
    }

    fn concerns(&self, finding: &Finding, namespace: &str) -> bool {
        match finding.namespace.as_str() {
            "" => self.services.get(namespace) == Some(&finding.service),
            named => named == namespace,
        }
    }

    fn faults_of<'a>(&'a self, gap: &'a Gap) -> impl Iterator<Item = &'a Injection> {
        // A gap is divided wherever its service begins or ceases to count as stopped.
        let earlier = |next: &&Gap| {
            let mut of_key = self
                .gaps
                .iter()
                .filter(|one| (&one.namespace, &one.key) == (&gap.namespace, &gap.key));
            of_key.find(|one| !one.during.is_empty() && one.during.end == next.during.start)
        };
        let first = std::iter::successors(Some(gap), earlier).last().unwrap_or(gap);
        self.faults_during(&gap.namespace, first.during.start..gap.during.end)
    }

    /// Returns the faults that can affect a namespace during a period.
    fn faults_during<'a>(&'a self, namespace: &str, during: Period) -> impl Iterator<Item = &'a Injection> + use<'a> {
        let service = self.services.get(namespace);
        let faults = self
            .faults
            .iter()
            .filter(move |fault| overlap(&fault.effect(), &during));
        faults.filter(move |fault| fault.service.is_none() || fault.service.as_ref() == service)
    }

    fn describe_faults(&self, gap: &Gap) -> String {
        let faults = self
            .faults_of(gap)
            .map(|fault| format!("{} {:.1?}", fault.name, fault.during));
        format!("faults: [{}]", Vec::from_iter(faults).join(", "))
    }
}

fn length(period: &Period) -> Duration {
    period.end.saturating_sub(period.start)
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{} was unreachable during {:.1?}",
            self.namespace, self.key, self.during
        )
    }
}

impl fmt::Display for StatusSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "node {} said {} at {:.1?}",
            self.node,
            self.verdict(),
            self.during.end
        )
    }
}
