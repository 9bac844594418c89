//! Why a change that is safe needs a new Envoy.

/// Each text is a clause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("no Envoy is known to run")]
    NothingRuns,

    // The configuration can't be split into parts that Envoy reloads.
    #[error("Envoy has no admin interface at a fixed address")]
    NoAdmin,
    #[error("Envoy might read the file's YAML differently than this command does")]
    AmbiguousYaml,
    #[error("no listener has the filter as `protect` writes it")]
    NoFilter,
    #[error("your Envoy's file has its own dynamic_resources")]
    DynamicResources,
    #[error("a protected listener gets its routes by xDS")]
    DynamicRoutes,
    #[error(
        "your Envoy's file has no `node` with an `id` and a `cluster`, and adding one would change what {0} does"
    )]
    NoNode(&'static str),
    #[error(
        "a route has typed_per_filter_config for {0}, which differs between your filter chains"
    )]
    RouteConfiguresFilter(String),
    #[error("Envoy would have to watch more than {0} files for your filter chains")]
    TooManyParts(usize),
    #[error(
        "Envoy would watch {0} files, and fs.inotify.max_user_instances or max_user_watches is too low for that"
    )]
    TooFewWatchers(usize),
    #[error("your stats_matcher may hide {0}, which tells whether Envoy has taken a change")]
    HiddenCounter(String),

    // The change is in something that Envoy can't reload.
    #[error("the store has changed")]
    Store,
    #[error("the module, or a variable that Envoy passes to it, has changed")]
    Vm,
    #[error(
        "Envoy was started without an active detached rule, so it lacks the listener for detached requests"
    )]
    FirstDetachedRule,
    #[error("no detached rule is left, which removes the listener for detached requests")]
    LastDetachedRule,
    #[error(
        "the filter is switched off together with a change of your Envoy's file or of the section `envoy`"
    )]
    OffWithOtherChange,
    #[error("the cluster {0} has changed")]
    Cluster(String),
    #[error("the cluster {0} gets or loses the circuit breaker for detached requests")]
    Breaker(String),
    #[error(
        "the cluster {0} was removed, and until a restart, a route that chooses its cluster for each request could \
         still reach it"
    )]
    RemovedCluster(String),
    #[error("the listener {0} has changed")]
    Listener(String),
    #[error("a listener has changed")]
    UnnamedListener,
    #[error("the listener for detached requests has changed")]
    ExecutionListener,
    #[error("a listener was added or removed")]
    ListenerCount,
    #[error("the admin interface has changed")]
    Admin,
    #[error("Envoy's setting {0} has changed")]
    BootstrapField(String),
    /// A setting from which the listeners or clusters of the built-in bootstrap were made.
    #[error("{0} needs a new Envoy")]
    Setting(&'static str),

    // A step between the two configurations would be unsafe.
    #[error("the rules cover less, and the routes have changed too")]
    LessCoverageWithRoutes,
    #[error("the rules have changed, and so have routes that name rules")]
    RoutesNameRules,
    #[error(
        "the virtual host {0} is gone, and its waiting payments would get the settings of another one"
    )]
    VirtualHostGone(String),

    // Something has happened beside the configuration.
    /// Envoy reads that file for each new filter, and would run both modules side by side.
    #[error("the module has changed")]
    Module,
    #[error("an earlier change has an unknown result ({0})")]
    UnknownResult(String),
    /// Envoy wouldn't watch a new folder of that name.
    #[error("the folder {0}, through which Envoy gets changes, is gone")]
    FolderGone(String),
    /// The text says what has failed.
    #[error("{0}")]
    Machine(String),
}

impl Obstacle {
    /// Whether Envoy may lack a part of the configuration that it was given last.
    pub(crate) const fn means_outdated(&self) -> bool {
        matches!(self, Self::Module | Self::UnknownResult(_))
    }
}
