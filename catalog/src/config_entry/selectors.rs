//! The config entry fields that `filter=` expressions can select.

use super::ParsedConfigEntry;
use crate::filter::{Selectable, SelectedValue, SelectorType};

impl Selectable for ParsedConfigEntry {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["Kind" | "Name" | "Namespace"] | ["Meta", _] => Some(SelectorType::Text),
            ["Meta"] => Some(SelectorType::Map),
            ["CreateIndex" | "ModifyIndex"] => Some(SelectorType::Number),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        let number = |index: u64| SelectedValue::Number(i64::try_from(index).unwrap_or(i64::MAX));
        match selector {
            ["Kind"] => test(SelectedValue::Text(self.kind.as_str())),
            ["Name"] => test(SelectedValue::Text(self.service_name().name())),
            ["Namespace"] => test(SelectedValue::Text(self.namespace())),
            ["Meta"] => test(SelectedValue::Map(self.body.meta())),
            ["Meta", key] => {
                let value = self.body.meta().get(*key);
                test(value.map_or(SelectedValue::Missing, |text| SelectedValue::Text(text)))
            }
            ["CreateIndex"] => test(number(self.create_index)),
            ["ModifyIndex"] => test(number(self.modify_index)),
            _ => false,
        }
    }
}
