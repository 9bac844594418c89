//! A `Gateway` of the Gateway API, and its class.

use envoy_yaml::{Node, Span};

use crate::kubernetes::{Index, Resource, view};

view!(Gateway(Resource) = "Gateway");
view!(GatewayClass(Resource) = "GatewayClass");

impl<'m> Gateway<'m> {
    pub(crate) fn class_name(self) -> Option<&'m str> {
        self.spec("gatewayClassName")?.text()
    }

    pub fn class(self, index: &Index<'m>) -> Option<GatewayClass<'m>> {
        index.get(self.class_name()?, "")
    }

    /// Whether the Gateway is certain to get pods of its own. With `addresses`, it can use pods
    /// that were deployed in another way.
    pub(crate) fn has_own_pods(self) -> bool {
        self.spec("addresses").is_none()
    }

    pub fn parameters(self) -> Option<ParametersRef<'m>> {
        self.spec("infrastructure")?
            .get("parametersRef")
            .map(ParametersRef)
    }
}

impl<'m> GatewayClass<'m> {
    pub fn parameters(self) -> Option<ParametersRef<'m>> {
        self.spec("parametersRef").map(ParametersRef)
    }
}

/// What a Gateway or a class says about its control plane. Each is read with the fields of both,
/// which are easily mixed up.
impl<'m> Resource<'m> {
    pub fn controller_name(self) -> Option<&'m str> {
        self.spec("controllerName")?.text()
    }

    pub fn parameters_kind(self) -> Option<&'m str> {
        match self.spec("infrastructure") {
            Some(_) => Gateway::from(self).parameters()?.kind(),
            None => GatewayClass::from(self).parameters()?.kind(),
        }
    }
}

/// Names the resource with the control plane's own settings.
#[derive(Clone, Copy)]
pub struct ParametersRef<'m>(&'m Node);

impl<'m> ParametersRef<'m> {
    pub fn kind(self) -> Option<&'m str> {
        self.0.text_field("kind")
    }

    pub fn name(self) -> Option<&'m str> {
        self.0.text_field("name")
    }

    pub fn namespace(self) -> Option<&'m str> {
        self.0.text_field("namespace")
    }

    pub fn span(self) -> Span {
        self.0.span()
    }
}
