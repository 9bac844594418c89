$plugin
rules:
$rules
- name: payments
  $covers
  $scope
  $execution
  $rule
