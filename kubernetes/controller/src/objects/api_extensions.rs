//! The fields of the objects that make the Kubernetes API server call a Service.

use super::{ObjectMetadata, fields};

// An admission webhook configuration, a CustomResourceDefinition or an APIService.
fields!(ApiExtension { metadata: ObjectMetadata, webhooks: Vec<CalledWebhook>, spec: ApiExtensionSpec });
fields!(ApiExtensionSpec { service: Option<CalledService>, conversion: VersionConversion });
fields!(VersionConversion {
    webhook: CalledWebhook
});
fields!(CalledWebhook {
    client_config: WebhookClient
});
fields!(WebhookClient { service: Option<CalledService> });
fields!(CalledService { namespace: String, name: String, port: Option<u16> });

impl ApiExtension {
    /// Returns each Service that the API server calls, with a description of the Service's role.
    pub(crate) fn called_services(&self) -> impl Iterator<Item = (&'static str, &CalledService)> {
        let admission = self
            .webhooks
            .iter()
            .map(|webhook| ("the admission webhook", &webhook.client_config.service));
        admission
            .chain([
                (
                    "the conversion webhook of",
                    &self.spec.conversion.webhook.client_config.service,
                ),
                ("the APIService", &self.spec.service),
            ])
            .filter_map(|(role, service)| Some((role, service.as_ref()?)))
    }
}
